/** What is wrong in the network, why, and what helps: each cause is one entry, however many peers it concerns. */

import { plural, several, span, whole } from "./words.js";

/** Of other peers, by the codes of their warnings: what is so, and what to do there. */
const CAUSES = {
  behind: ["behind", "They miss nothing, but hear all late."],
  "disk-slow": ["slowed down by the disk", "Messages are kept before they count: look what else writes there."],
  "disk-full": ["running out of disk", "Make room there, or move the data directory."],
  "log-failed": ["unable to write to the log", "Such a peer stands still until its disk takes something again."],
  "archive-stuck": ["unable to write to the archive's database", "Its log keeps what comes, but not for ever."],
  busy: ["too busy to keep up", "Something else takes the processor there, or a callback takes long."],
  clock: ["wrong about the time", "Have that machine set its clock by a time server."],
  gap: ["missing messages for good", "Away for longer than the others keep messages."],
  "sync-stalled": ["unable to sync a dictionary, an archive or a file", "Run p2p status there to see the cause."],
  "no-key": ["open to strangers", "Its network had a key: start it with --network-key-file again."],
  "key-copied": ["sharing one key with another process", "Run each data directory in one process only."],
  "wrong-key": ["asked by somebody with a wrong network key", "Somebody tries to join, with an old key perhaps."],
};
const UNTOLD = new Set(["unreachable", "alone", "not-joined"]);

const are = (peers, what) => `${several(peers.map(peer => peer.name))} ${peers.length > 1 ? "are" : "is"} ${what}`;

function group(peers, codesOf) {
  const groups = new Map();
  for (const peer of peers) for (const code of codesOf(peer)) groups.set(code, [...(groups.get(code) ?? []), peer]);
  return groups;
}

/** The codes of one peer; one that is behind without having noticed that itself counts as well. */
function codesOf(peer) {
  const codes = peer.warnings.filter(code => !UNTOLD.has(code));
  return codes.length ? codes : ["behind"];
}

/** Entries {title, text, isBad}, those of this very peer first. */
export function needs(network, status, now) {
  const own = (status?.warnings ?? []).map(({ text, do: cure }) => ({ title: text, text: cure, isBad: true }));
  const others = [...network.peers.values()].filter(peer => peer !== network.me);
  const gone = others.filter(peer => peer.state === "gone");
  const found = [...group(others.filter(peer => peer.state === "look"), codesOf)].map(([code, peers]) => {
    const [what, text] = CAUSES[code] ?? [`warning: ${code}`, "p2p doctor tells more on that machine."];
    const most = Math.max(...peers.map(peer => peer.behind));
    return { title: are(peers, code === "behind" ? `${plural(most, "bundle")} behind` : what), text };
  });
  if (gone.length) {
    const since = now - Math.max(...gone.map(peer => peer.gone));
    const text = "No word, no connection. Look whether the machine is up.";
    found.push({ title: `${are(gone, "gone")}, for ${span(since)}`, text, isBad: true });
  }
  return [...own, ...found];
}

/** The state of one peer, in a few words. */
export function stateOf(peer, now) {
  if (peer.state === "left") return `left ${span(now - peer.gone)} ago`;
  if (peer.state === "gone") return `gone for ${span(now - peer.gone)}`;
  const where = peer.isHidden ? "here, behind a router" : "here";
  if (peer.state !== "look") return where;
  const say = code => (code === "behind" ? `${whole(peer.behind)} behind` : (CAUSES[code]?.[0] ?? code));
  return codesOf(peer).map(say).join(", ");
}

/** One more sentence on a peer, where its state needs one. */
export function explain(peer) {
  if (peer.state === "gone") return "It gets what it misses when it is back.";
  if (peer.state === "look") return codesOf(peer).map(code => CAUSES[code]?.[1] ?? "").join(" ");
  return peer.isHidden && peer.isHere ? "Others can't dial it: it dials them, and misses nothing." : "";
}
