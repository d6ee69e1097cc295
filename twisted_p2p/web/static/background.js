/** Draws the graph's static layer: rings, links, peers and their names. */

import { writeNames } from "./labels.js";

export function stroke(ctx, colour, width, path) {
  ctx.strokeStyle = colour;
  ctx.lineWidth = width;
  ctx.beginPath();
  path();
  ctx.stroke();
}

export function disc(ctx, { x, y }, radius) {
  ctx.moveTo(x + radius, y);
  ctx.arc(x, y, radius, 0, 7);
}

export function trace(ctx, curve) {
  ctx.moveTo(curve[0], curve[1]);
  ctx.bezierCurveTo(curve[2], curve[3], curve[4], curve[5], curve[6], curve[7]);
}

export function drawBackground(ctx, graph) {
  const { network, colours, centre, rim, radius, width, height } = graph;
  const { shown } = network;
  ctx.clearRect(0, 0, width, height);
  stroke(ctx, colours.line, 1, () => {
    for (const far of network.reach.slice(1)) {
      ctx.moveTo(centre[0] + far * rim[0], centre[1]);
      ctx.ellipse(...centre, far * rim[0], far * rim[1], 0, 0, 7);
    }
  });
  stroke(ctx, colours.link, shown.length > 300 ? 0.7 : 1.3, () => {
    for (const { curve } of shown) if (curve) trace(ctx, curve);
  });
  const groups = { here: [], hidden: [], look: [], gone: [] };
  for (const peer of shown) groups[peer.state].push(peer);
  const large = Math.max(radius, 3.6);
  fill(ctx, groups.here, colours.peer, radius);
  outline(ctx, groups.hidden, colours.peer, colours.bg, radius);
  fill(ctx, groups.look, colours.look, large);
  outline(ctx, groups.gone, colours.gone, colours.bg, large);
  writeNames(ctx, graph);
}

function fill(ctx, peers, colour, radius) {
  ctx.fillStyle = colour;
  ctx.beginPath();
  for (const peer of peers) disc(ctx, peer, radius);
  ctx.fill();
}

function outline(ctx, peers, colour, inside, radius) {
  fill(ctx, peers, inside, radius - 0.4);
  ctx.strokeStyle = colour;
  ctx.lineWidth = Math.min(2, radius * 0.45);
  ctx.stroke();
}
