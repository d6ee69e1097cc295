/** Entry point of the web page: polls the peer's API while the page is visible, and renders the results. */

import { events, get, EventsBuffered, GROUP, now, ApiError, useToken } from "./api.js";
import { Charts } from "./charts.js";
import { Composer } from "./composer.js";
import { FilePanel } from "./files.js";
import { MessageFilter } from "./filter.js";
import { GraphInput } from "./input.js";
import { Network } from "./network.js";
import { PeerList } from "./peers.js";
import { NetworkGraph } from "./graph.js";
import { findProblems, howToAddPeer } from "./reasons.js";
import { DictionaryPanel } from "./dictionaries.js";
import { GroupPanel } from "./groups.js";
import { TunnelPanel } from "./tunnels.js";
import { MemberPanel } from "./members.js";
import { MessagePanel } from "./messages.js";
import { pollServices } from "./services.js";
import { Waves } from "./waves.js";
import { line, make, plural, formatLatency, formatInteger } from "./words.js";

const find = id => document.getElementById(id);
const sleep = seconds => new Promise(resolve => setTimeout(resolve, seconds * 1000));

const network = new Network();
const graph = new NetworkGraph(find("picture"), network, new Waves(network));
const peerList = new PeerList(find("people"), find("card"), network, select, setRecipient);
const filter = new MessageFilter(find("filter"), network);
const composer = new Composer(find("say"), network);
const messagePanel = new MessagePanel(find("talk"), network, graph, filter, composer);
find("to").addEventListener("click", () => setRecipient(null));
const dictionaryPanel = new DictionaryPanel(find("shared"), find("tab-shared"));
const filePanel = new FilePanel(find("files"), network);
const memberPanel = new MemberPanel(find("members"), find("tab-members"));
const groupPanel = new GroupPanel(find("groups"), find("tab-groups"), find("back"));
const tunnelPanel = new TunnelPanel(find("tunnels"), find("tab-tunnels"));
const charts = new Charts(find("curves"));
new GraphInput(graph, select);
let status = null;
let isLost = false;
let groupError = ""; // why the peer does not serve the group of this page
let isBuffered = false; // requests succeed, but no events arrive
const BUFFERING_PROBLEM = {
  title: "New messages are not reaching this page",
  text: "A proxy between this page and the peer is probably buffering them. Disable its response buffering.",
  isBad: true,
};

function select(peer) {
  graph.selected = peer;
  peerList.describe(peer);
  graph.requestFrame();
}

/** Address the following messages to `peer` only, or to all peers if it is null. */
function setRecipient(peer) {
  select(null);
  open(find("tab-talk"));
  composer.address(peer);
  render();
}

// --- status display

/** Render the headline and the list of problems. */
function render() {
  const entries = isLost ? [] : [...(isBuffered ? [BUFFERING_PROBLEM] : []), ...findProblems(network, status, now())];
  const [stateClass, headline] = headlineFor(entries.length);
  document.body.className = stateClass;
  setText(find("headline"), headline);
  const name = line(GROUP ? `group ${GROUP}` : (status?.network ?? ""), Infinity);
  setText(find("network"), name);
  setText(document.querySelector("title"), status ? `${headline} – ${name} – ${network.me.name}` : headline);
  const items = entries.map(({ title, text, isBad }) =>
    make("li", isBad ? "bad" : "", make("b", "theirs", title), make("small", "", text)),
  );
  const isNew = stateClass !== "lost" && status?.ready && !status.warnings.some(({ code }) => code === "alone");
  if (isNew && status.peers === 1 && network.here.length < 2) {
    items.push(make("li", "hint", make("b", "", "This peer is alone"), make("small", "", ...howToAddPeer(status))));
  }
  const hasChanged = find("needs").textContent !== items.map(item => item.textContent).join("");
  if (hasChanged) find("needs").replaceChildren(...items);
  setText(find("summary"), summary());
  const { here, me, rings } = network;
  setText(find("me"), status ? [me.nick, me.id.slice(0, 8), me.address].filter(Boolean).join(" · ") : "");
  find("text").disabled = find("send").disabled = !status;
  find("text").placeholder = placeholderFor(here.length - 1);
  const overview = `${plural(here.length, "peer")} in ${plural(rings, "ring")} around this peer.`;
  find("picture").setAttribute("aria-label", `${overview} Use the arrow keys to move between peers, or the Peers tab.`);
}

function placeholderFor(others) {
  if (composer.to) return `Send a message to ${composer.to.name}`;
  if (others < 1) return "There are no other peers yet";
  return others > 1 ? `Send a message to all ${formatInteger(others)} peers` : "Send a message to the other peer";
}

function headlineFor(count) {
  if (isLost) return ["lost", "This peer is not responding"];
  if (groupError) return ["lost", "This group is unavailable"];
  if (!status) return ["", "Connecting …"];
  return count ? ["look", plural(count, "problem")] : ["well", "No problems"];
}

function summary() {
  if (isLost) return "It has stopped or is overloaded. This page will reconnect automatically.";
  if (groupError) return groupError;
  if (!status) return "";
  const { here } = network;
  const far = Math.max(...here.map(peer => peer.trip ?? 0));
  const reach = far && here.length > 1 ? ` Broadcast latency: ${formatLatency(far / 2)}.` : "";
  return `${plural(here.length, "peer")}.${reach}`;
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function changed() {
  graph.move();
  peerList.show();
  if (graph.selected) peerList.describe(network.peers.get(graph.selected.id) ?? null);
  render();
}

// --- polling, while the page is visible

let controller = new AbortController();

let tokenPrompt = null;

/** Prompt the user for the token. Concurrent requests share one prompt. */
function promptForToken() {
  const dialog = find("ask");
  tokenPrompt ??= new Promise(resolve => {
    dialog.showModal();
    dialog.addEventListener("close", resolve, { once: true });
  }).then(() => {
    useToken(find("token").value);
    tokenPrompt = null;
  });
  return tokenPrompt;
}

/** Run `task` repeatedly, with exponential backoff after errors. It returns the seconds until its next run. */
async function repeat(task) {
  const { signal } = controller;
  let backoff = 1;
  while (!signal.aborted) {
    try {
      const pause = await task(signal);
      backoff = 1;
      if (isLost) {
        isLost = false;
        render();
      }
      await sleep(pause);
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError && error.status === 401) {
        await promptForToken();
        continue;
      }
      isLost ||= !(error instanceof ApiError);
      render();
      await sleep(backoff);
      backoff = Math.min(10, backoff * 2);
    }
  }
}

async function pollStatus(signal) {
  status = await get("status", signal).catch(error => {
    if (GROUP && [404, 409].includes(error.status)) groupError = error.message;
    throw error;
  });
  groupError = "";
  groupPanel.update(status.groups);
  tunnelPanel.update(status.tunnels);
  memberPanel.update(status.member_list, status.warnings.some(warning => warning.code === "expelled"));
  render();
  return 5;
}

async function pollPeers(signal) {
  isStale = false;
  network.updatePeers(await get("peers", signal));
  changed();
  return 60; // peer metadata can change without an event
}

async function pollMap(signal) {
  const map = await get("map", signal);
  network.updateMap(map);
  changed();
  charts.show(await get("figures", signal)); // the latency series depends on a recent map
  return map.every;
}

/** Unlike `repeat`, this does not mark the peer as responding, because most rounds send no request. */
async function pollMembers(signal) {
  while (!signal.aborted) await sleep(await memberPanel.poll(signal).catch(() => 5));
}

const reloadServices = () => pollServices(find("services"), network, controller.signal).catch(() => {});
setInterval(reloadServices, 10_000); // the signal is aborted while the page is hidden

const reloadFiles = () => filePanel.poll(controller.signal).catch(() => {});
filePanel.search.addEventListener("input", reloadFiles);

/** The next request waits for the response, so that a slow peer gets fewer of them. */
async function pollFiles(signal) {
  while (!signal.aborted) await reloadFiles().then(() => sleep(1));
}

let isStale = false;

/** Reload the peer list after a membership change. Changes in quick succession share one request. */
async function refresh() {
  if (isStale) return;
  isStale = true;
  await sleep(Math.max(0.3, network.peers.size / 300)); // reload a large list less often
  if (isStale) await pollPeers(controller.signal).catch(() => {});
}

let patternChange = new AbortController();

filter.onChange = isNewPattern => {
  if (isNewPattern) patternChange.abort();
  messagePanel.refilter(isNewPattern);
};

async function follow(signal) {
  patternChange = new AbortController();
  const ends = AbortSignal.any([signal, patternChange.signal]);
  try {
    await readEvents(ends);
  } catch (error) {
    if (ends.aborted) return 0;
    if (error instanceof ApiError && error.status === 400 && filter.pattern) {
      filter.showError(error.message);
      await new Promise(resolve => ends.addEventListener("abort", resolve));
      return 0;
    }
    if (!(error instanceof EventsBuffered)) throw error;
    isBuffered = true;
    render();
  }
  return 1;
}

/**
 * The peer applies the pattern to broadcasts, so it finds older matches in its log, and sends no unwanted values. Direct
 * messages are not stored, so the page takes them all.
 */
async function readEvents(signal) {
  const path = `events?own=1&last=100&most=500&all_direct=1${filter.query}`;
  for await (const batch of events(path, signal, "message")) {
    signal.throwIfAborted(); // the batch may have been selected by an earlier pattern
    if (batch.length) isBuffered = false;
    else await pollPeers(signal);
    const payloads = batch.map(({ data }) => data);
    const isMessage = ({ event }) => event === "message" || event === "direct";
    if (payloads.some(each => !isMessage(each) && each.event !== "cursor")) refresh();
    messagePanel.add(payloads.filter(isMessage));
  }
}

// A browser opens six connections to the peer, for all of its tabs. The messages take one, and requests need another.
const SPARE_CONNECTIONS = 4;

function shareConnections() {
  composer.limitStreams(document.hidden ? 0 : SPARE_CONNECTIONS - dictionaryPanel.expanded.length);
}

dictionaryPanel.onToggle = shareConnections;

function restartPolling() {
  controller.abort();
  shareConnections();
  if (document.hidden) return;
  controller = new AbortController();
  for (const task of [pollStatus, follow, pollMap, signal => dictionaryPanel.poll(signal)]) repeat(task);
  pollMembers(controller.signal);
  pollFiles(controller.signal);
  repeat(async signal => {
    await sleep(60);
    return signal.aborted ? 0 : pollPeers(signal).then(() => 0);
  });
}

// --- the tabs

const tabs = [...document.querySelectorAll("[role=tab]")];

function open(tab) {
  for (const other of tabs) {
    other.setAttribute("aria-selected", other === tab);
    other.tabIndex = other === tab ? 0 : -1;
    find(other.getAttribute("aria-controls")).hidden = other !== tab;
  }
  peerList.show();
  reloadServices();
  reloadFiles();
}

for (const tab of tabs) {
  tab.addEventListener("click", () => open(tab));
  tab.addEventListener("keydown", event => {
    if (event.key !== "ArrowLeft" && event.key !== "ArrowRight") return;
    const visible = tabs.filter(each => !each.hidden);
    const step = event.key === "ArrowLeft" ? visible.length - 1 : 1;
    const next = visible[(visible.indexOf(tab) + step) % visible.length];
    open(next);
    next.focus();
  });
}

document.addEventListener("visibilitychange", restartPolling);
restartPolling();
