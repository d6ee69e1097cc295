/** Draws peer names and message previews on the graph, avoiding overlaps. */

const SMALL_NETWORK = 200; // in smaller networks, every name is drawn if it fits
const LABEL_ZOOM = 2.5; // above this zoom factor, likewise
const NORMAL_FONT = "400 11.5px system-ui, sans-serif";
const BOLD_FONT = "600 13px system-ui, sans-serif";

const overlaps = (a, b) => a[0] < b[2] && b[0] < a[2] && a[1] < b[3] && b[1] < a[3];

const isOutside = ({ x, y }, width, height) => x < 0 || x > width || y < 0 || y > height;

/** Return a label's box: beside its dot, facing away from the centre, and inside the canvas. */
function labelBox(peer, textWidth, gap, width, isStrong) {
  const isLeft = Math.cos(peer.angle) < -0.01 && peer.hops !== 0;
  let x = isLeft ? peer.x - gap - textWidth : peer.x + gap;
  if (x < 4) x = peer.x + gap;
  else if (x + textWidth > width - 4) x = peer.x - gap - textWidth;
  if (isStrong) x = Math.max(6, Math.min(width - textWidth - 6, x));
  return [x - 2, peer.y - 8, x + textWidth + 2, peer.y + 8];
}

/** Return the box of a label above or below its dot, for a name that does not fit beside it. */
function stackedBox(peer, textWidth, offset, width) {
  const x = Math.max(6, Math.min(width - textWidth - 6, peer.x - textWidth / 2));
  return [x - 2, peer.y + offset - 8, x + textWidth + 2, peer.y + offset + 8];
}

/** Draw the names that fit, giving priority to peers with problems. */
export function writeNames(ctx, { network, view, radius, width, height, colours }) {
  const { shown, me } = network;
  const important = shown.filter(peer => peer.state === "look" || peer.state === "gone");
  const isRoomy = shown.length < SMALL_NETWORK || view.zoom > LABEL_ZOOM;
  const around = ({ x, y }) => [x - radius, y - radius, x + radius, y + radius];
  const dots = shown.length < SMALL_NETWORK ? shown.map(around) : [];
  const taken = [[me.x - 10, me.y - 8, me.x + 40, me.y + 8]];
  ctx.font = NORMAL_FONT;
  for (const peer of new Set([...important, ...me.children, ...(isRoomy ? shown : [])])) {
    if (peer === me || isOutside(peer, width, height)) continue;
    const textWidth = ctx.measureText(peer.name).width;
    const beside = labelBox(peer, textWidth, radius + 5, width, false);
    const stacked = isRoomy ? [-1, 1].map(side => stackedBox(peer, textWidth, side * (radius + 10), width)) : [];
    const free = [beside, ...stacked].filter(box => !taken.some(other => overlaps(box, other)));
    const isClear = box => !dots.some((dot, at) => shown[at] !== peer && overlaps(box, dot));
    const box = free.find(isClear) ?? (important.includes(peer) ? free[0] : null);
    if (!box) continue;
    taken.push(box);
    write(ctx, peer.name, box, colours.bg, { look: colours.look, gone: colours.gone }[peer.state] ?? colours.soft);
  }
}

/** Draw the labels of the local peer, the focused peer and the current senders on top of all others. */
export function writeEmphasised(ctx, graph, focus, waves) {
  const { network, radius, width, height, colours } = graph;
  const previews = new Map(waves.map(wave => [wave.origin, wave.text]));
  ctx.font = BOLD_FONT;
  for (const peer of new Set([network.me, ...previews.keys(), focus])) {
    if (!peer || isOutside(peer, width, height)) continue;
    const text = previews.get(peer);
    const words = (peer === network.me ? "you" : peer.name) + (text ? `: ${text}` : "");
    const box = labelBox(peer, ctx.measureText(words).width, radius + (peer === focus ? 8 : 5), width, true);
    ctx.fillStyle = colours.bg;
    ctx.globalAlpha = 0.85;
    ctx.fillRect(box[0], box[1], box[2] - box[0], box[3] - box[1]);
    ctx.globalAlpha = 1;
    write(ctx, words, box, colours.bg, colours.ink);
  }
}

function write(ctx, words, box, around, colour) {
  const [x, y] = [box[0] + 2, box[1] + 12];
  ctx.lineJoin = "round";
  ctx.lineWidth = 4;
  ctx.strokeStyle = around;
  ctx.strokeText(words, x, y);
  ctx.fillStyle = colour;
  ctx.fillText(words, x, y);
}
