/** The Files tab: followed folders, fetches with their piece maps, uploads, the rates per peer, and what is shared. */

import { get } from "./api.js";
import { groupLink } from "./groups.js";
import { clock, formatCapped, formatDuration, formatSize, line, make, plural, shorten, wrappable } from "./words.js";

const MAX_PEERS = 20;
const IDLE_RATE = 100; // bytes per second; the peer's moving average never quite reaches 0
const MAX_NAME = 60;
const ACTIVITIES = {
  following: "waiting for a new version",
  preparing: "looking for a source, or checking local files",
  stalled: "stalled, no peer is sending",
  finishing: "finishing",
};

const formatRate = rate => (rate < IDLE_RATE ? "–" : `${formatSize(rate)}/s`);
const titleOf = ({ kind, name, id }) => (shorten(line(name, Infinity), MAX_NAME) || id) + (kind === "folder" ? "/" : "");
const nameOf = each => make("b", "theirs", ...wrappable(titleOf(each)));
const errorOf = ({ error }) => (error ? [make("p", "theirs error", line(error, 500))] : []);

function outcomeOf({ state, done, size, ended }) {
  const amount = state === "done" ? `, ${formatSize(size)}` : ` at ${formatSize(done)} of ${formatSize(size)}`;
  return `${state}${size ? amount : ""} · ${clock(ended)}`;
}

function progressOf({ activity, done, size, peers, rate, published_ago: age }) {
  const parts = size ? [`${Math.floor((100 * done) / size)} % of ${formatSize(size)}`] : [];
  if (activity !== "receiving") parts.push(ACTIVITIES[activity]);
  else if (rate >= IDLE_RATE) {
    parts.push(`${formatRate(rate)} from ${plural(peers, "peer")}`);
    if (size) parts.push(`${formatDuration((size - done) / rate)} left`);
  }
  if (age !== undefined) parts.push(`published ${formatDuration(age)} ago`);
  return parts.length ? parts : [activity];
}

/** Join the parts that describe a fetch or a followed folder, and add the state of its publisher. */
function stateOf({ activity, publisher_offline: isOffline }, parts) {
  if (isOffline) return make("small", "stalled", [...parts, "the publisher is offline"].join(" · "));
  return make("small", activity, parts.join(" · "));
}

/** Draw the piece map, or a plain bar if there is none. Each cell's opacity is the stored share of its pieces. */
function barOf({ state, activity, map, done, size }) {
  if (state === "done" || !size) return [];
  const cells = (map.length ? map : [100]).map(percent => {
    const cell = make("i");
    cell.style.opacity = percent / 100;
    if (!map.length) cell.style.flex = `0 0 ${(100 * done) / size}%`;
    return cell;
  });
  const bar = make("div", `pieces ${activity === "stalled" ? activity : state}`, ...cells);
  bar.role = "progressbar";
  bar.ariaLabel = map.length ? "Stored pieces" : "Progress";
  bar.ariaValueNow = Math.floor((100 * done) / size);
  return [bar];
}

function fetchRow(each) {
  const state = stateOf(each, each.state === "running" ? progressOf(each) : [outcomeOf(each)]);
  return make("li", "", nameOf(each), state, ...barOf(each), ...errorOf(each));
}

function followerRow(each) {
  const parts = [each.version ? `published ${formatDuration(each.published_ago)} ago` : "no version yet"];
  if (each.confirmed_ago !== null) parts.push(`confirmed ${formatDuration(each.confirmed_ago)} ago`);
  else if (each.version) parts.push("never confirmed");
  if (each.fetching) parts.push("updating");
  if (each.group) parts.unshift(`group ${each.group}`);
  return make("li", "", nameOf({ ...each, kind: "folder" }), stateOf(each, parts), ...errorOf(each));
}

function groupRow({ name, running, received, sent }) {
  const parts = [`${formatSize(received)} received`, `${formatSize(sent)} sent`];
  if (running) parts.unshift(`${plural(running, "fetch", "fetches")} running`);
  return make("li", "", make("b", "theirs", groupLink(name, name, "files")), make("small", "", parts.join(" · ")));
}

function uploadRow(each) {
  const amount = each.size ? ` · ${formatSize(each.sent)} of ${formatSize(each.size)} sent` : "";
  return make("li", "", nameOf(each), make("small", "theirs", `to ${each.to} · ${formatRate(each.rate)}${amount}`));
}

function sharedRow(each) {
  const size = (each.kind === "folder" ? `${plural(each.files, "file")}, ` : "") + formatSize(each.size);
  return make("li", "", nameOf(each), make("small", "", size), ...errorOf(each));
}

/** Show one element for each item. An unchanged item keeps its element, so that its text can be selected. */
function showList(list, items, build) {
  items.forEach((item, index) => {
    const source = JSON.stringify(item);
    const old = list.children[index];
    if (old?.source === source) return;
    const element = Object.assign(build(item), { source });
    const hadFocus = old?.contains(document.activeElement);
    if (old) old.replaceWith(element);
    else list.append(element);
    if (hadFocus) element.querySelector("a")?.focus({ preventScroll: true });
  });
  while (list.children.length > items.length) list.lastChild.remove();
}

export class FilePanel {
  #latest = 0; // the number of the latest request

  constructor(box, network) {
    this.box = box;
    this.network = network;
    this.search = box.querySelector("input");
  }

  /** Reload the tab if it is visible. */
  async poll(signal) {
    if (this.box.hidden) return;
    const number = ++this.#latest;
    const found = await get(`transfers?search=${encodeURIComponent(this.search.value.trim())}`, signal);
    if (number === this.#latest) this.show(found);
  }

  show({ upload_limit: limit, followed, fetches, uploads, peers, groups, shared, ...counts }) {
    const find = selector => this.box.querySelector(selector);
    const peerName = peer => this.network.nameOf(peer);
    const total = (field, verb) => {
      const rate = [...peers, ...groups].reduce((sum, each) => sum + each[field], 0);
      return rate < IDLE_RATE ? [] : [`${verb} ${formatRate(rate)}`];
    };
    const traffic = [...total("down", "Down"), ...total("up", "Up")].join(" · ") || "No file traffic";
    find("#totals").textContent = `${traffic} · ${limit ? `upload limit ${formatSize(limit)}/s` : "no upload limit"}`;

    find("#in-groups").hidden = !groups.length;
    showList(find("#in-groups ul"), groups, groupRow);

    find("#followed").hidden = !followed.length;
    showList(find("#followed ul"), followed, followerRow);

    find("#fetches").hidden = !fetches.length;
    const listed = fetches.filter(each => each.state === "running").length;
    find("#fetches small").textContent = listed ? `${formatCapped(listed, counts.running)} running` : "";
    const { open = [], completed = [] } = Object.groupBy(fetches, each => (each.state === "done" ? "completed" : "open"));
    showList(find("#fetches > ul"), open, fetchRow);
    find("#fetches details").hidden = !completed.length;
    find("#fetches summary").textContent = `${formatCapped(completed.length, counts.completed)} completed`;
    showList(find("#fetches details ul"), completed, fetchRow);

    // Rows are sorted by name, so that they keep their places while the rates change.
    const named = uploads.map(each => ({ ...each, to: peerName(each.peer) }));
    named.sort((a, b) => titleOf(a).localeCompare(titleOf(b)) || a.to.localeCompare(b.to));
    find("#uploads").hidden = !named.length;
    find("#uploads h2 small").textContent = formatCapped(named.length, counts.uploading);
    showList(find("#uploads ul"), named, uploadRow);

    const speed = ({ up, down }) => (up + down < IDLE_RATE ? 0 : up + down);
    const busiest = peers.sort((a, b) => speed(b) - speed(a) || b.sent + b.received - a.sent - a.received);
    const rows = busiest.slice(0, MAX_PEERS).map(({ peer, down, up, received, sent }) => {
      return [peerName(peer), formatRate(down), formatRate(up), formatSize(received), formatSize(sent)];
    });
    rows.sort(([a], [b]) => a.localeCompare(b));
    find("#rates").hidden = !rows.length;
    find("#rates small").textContent = peers.length > MAX_PEERS ? `the busiest ${MAX_PEERS} of ${peers.length}` : "";
    showList(find("#rates tbody"), rows, cells => make("tr", "", ...cells.map(text => make("td", "theirs", text))));

    const { matches } = counts;
    const empty = this.search.value ? "no matches" : "nothing yet; run p2p share FILE";
    find("#offers small").textContent = matches ? formatCapped(shared.length, matches) : empty;
    this.search.hidden = !matches && !this.search.value && document.activeElement !== this.search;
    showList(find("#offers ul"), shared, sharedRow);
  }
}
