/** Describes the network's problems, with advice. Each cause is one entry, however many peers it affects. */

import { IGNORED_CODES } from "./network.js";
import { make, plural, formatNames, formatDuration, formatInteger } from "./words.js";

/** For each warning code of a remote peer: the condition and the advice. */
const CAUSES = {
  banned: ["banned by another peer", "Run p2p status there to see by whom, why and until when."],
  behind: ["behind", "No messages are lost, but they arrive late."],
  "disk-slow": ["limited by a slow disk", "Messages are stored before delivery. Check what else uses that disk."],
  "disk-full": ["running out of disk space", "Run p2p status there to see the free space and the rate."],
  "log-failed": ["unable to write to the log", "The peer is paused until its disk works again."],
  "archive-stuck": ["unable to write to the archive's database", "Restore the database before the log fills up."],
  "folder-paused": ["not publishing the changes to a folder", "Run p2p doctor there to see the cause."],
  "folder-incomplete": ["missing part of a shared folder", "Run p2p doctor there to see the paths."],
  "folder-stale": ["without a current copy of a followed folder", "Run p2p doctor there to see the cause."],
  "app-failed": ["running without a working application", "Run p2p status there to see the cause."],
  busy: ["overloaded", "Another program is using the CPU there, or a callback is slow."],
  clock: ["using a wrong clock", "Synchronise that machine's clock with NTP."],
  expelled: ["reported as expelled", "It is still connected through a member that does not enforce the member list."],
  "list-unconfirmed": ["waiting for the member list", "Its list may be outdated. Run p2p status there."],
  "list-lost": ["without its member list", "It has lost the list, so members refuse it. Run p2p status there."],
  "group-failed": ["unable to join a group", "Run p2p group list there to see the cause."],
  "group-split": ["unable to reach a member of a group", "Run p2p group list there to see the cause."],
  "group-unhealthy": ["reporting a problem in a group", "Run p2p doctor there to see the cause."],
  gap: ["permanently missing messages", "The peer was offline for longer than other peers retain messages."],
  "limit-reached": ["at a limit on senders or peers", "Run p2p status there to see the setting."],
  "dictionary-dropped": ["dropping dictionaries that it has not opened", "Run p2p status there to see which."],
  "sender-awaited": ["waiting for a departed sender", "No live peer has some of its messages."],
  "unsent-dropped": ["dropping unsent messages", "Its log was full while no other peer had them. Raise --retention."],
  "consumer-stalled": ["running a consumer that makes no progress", "Run p2p status there to see which."],
  "consumer-unopened": ["leaving messages for a consumer that is not open", "Run p2p status there to see which."],
  "send-stalled": ["waiting for the recipient of a direct message", "Run p2p doctor there to see which peer."],
  "sync-stalled": ["unable to sync a dictionary, an archive or a file", "Run p2p status there to see the cause."],
  "not-mapped": ["unable to map a port on the router", "Run p2p doctor there to see the cause."],
  "no-key": ["running without a network key", "The network had a key. Restart the peer with --network-key-file."],
  "key-copied": ["sharing an identity key with another process", "Run each data directory in one process only."],
  "wrong-key": ["refusing clients with a wrong network key", "A client is trying to join, perhaps with an old key."],
};

const describePeers = (peers, what) =>
  `${formatNames(peers.map(peer => peer.name))} ${peers.length > 1 ? "are" : "is"} ${what}`;

function group(peers, codesOf) {
  const groups = new Map();
  for (const peer of peers) for (const code of codesOf(peer)) groups.set(code, [...(groups.get(code) ?? []), peer]);
  return groups;
}

/** Return a peer's warning codes. A peer that is behind but has not reported it yet also gets one. */
function codesOf(peer) {
  const codes = peer.warnings.filter(code => !IGNORED_CODES.has(code));
  return codes.length ? codes : ["behind"];
}

/** Return the problems as {title, text, isBad}, starting with those of the local peer. */
export function findProblems(network, status, now) {
  const own = (status?.warnings ?? []).map(({ text, do: advice }) => ({ title: text, text: advice, isBad: true }));
  const stalled = (status?.fetches ?? []).filter(({ activity }) => activity === "stalled").length;
  if (stalled) {
    const title = stalled > 1 ? `${stalled} fetches have stalled` : "A fetch has stalled";
    own.push({ title, text: "No peer is sending. The Files tab has the details." });
  }
  const others = [...network.peers.values()].filter(peer => peer !== network.me);
  const gone = others.filter(peer => peer.state === "gone");
  const found = [...group(others.filter(peer => peer.state === "look"), codesOf)].map(([code, peers]) => {
    const [what, text] = CAUSES[code] ?? [`warning: ${code}`, "Run p2p doctor on that machine for details."];
    const most = Math.max(...peers.map(peer => peer.behind));
    const condition = code === "behind" ? `at least ${plural(most, "message")} behind` : what;
    return { title: describePeers(peers, condition), text };
  });
  if (gone.length) {
    const since = now - Math.max(...gone.map(peer => peer.gone));
    const text = "The connection was lost without a graceful leave. Check whether the machine is up.";
    found.push({ title: `${describePeers(gone, "offline")} (failed ${formatDuration(since)} ago)`, text, isBad: true });
  }
  return [...own, ...found];
}

/** Return the recent expulsions as one {title, text}, or nothing. They are intended, so they are no problem. */
export function findExpulsions(network) {
  const names = [...network.peers.values()].filter(peer => peer.state === "expelled").map(peer => peer.name);
  if (!names.length) return [];
  const title = `${formatNames(names)} ${names.length > 1 ? "were" : "was"} expelled`;
  return [{ title, text: "Only a new invitation admits an expelled peer again." }];
}

/** Return the instructions for adding a second peer, as a list of texts and elements. */
export function howToAddPeer({ address, network, group, member_list: memberList }) {
  const code = text => make("code", "", text);
  const invite = group ? `p2p invite NAME --group ${group}` : "p2p invite NAME";
  if (memberList) return ["To add a member, run on the founder: ", code(invite)];
  if (group) return ["To add a member, run on another peer: ", code(`p2p group join ${group}`)];
  const quote = text => (/^\w[\w.:-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
  const command = `p2p run --join ${quote(address)}${network === "p2p" ? "" : ` --network=${quote(network)}`}`;
  const lan = /^(127\.|\[::1]|localhost:)/.test(address) ? " For other machines, start both peers with --lan." : "";
  const same = " If this peer has a network key, --plaintext or --max-known, pass the same.";
  return ["To add a second peer, run in another terminal: ", code(command), same + lan];
}

/** Describe a peer's state in a few words. */
export function describeState(peer, now) {
  if (!peer.isOnline) return `${peer.state === "gone" ? "failed" : peer.state} ${formatDuration(now - peer.gone)} ago`;
  const where = peer.isHidden ? "online, behind NAT" : "online";
  if (peer.state !== "look") return where;
  const describe = code => (code === "behind" ? `${formatInteger(peer.behind)} behind` : (CAUSES[code]?.[0] ?? code));
  return codesOf(peer).map(describe).join(", ");
}

/** Explain a peer's state, if it needs an explanation. */
export function explain(peer) {
  if (peer.state === "gone") return "It will catch up on missed messages when it returns.";
  if (peer.state === "look") return codesOf(peer).map(code => CAUSES[code]?.[1] ?? "").join(" ");
  return peer.isHidden && peer.isOnline ? "It accepts no inbound connections, but receives all messages." : "";
}
