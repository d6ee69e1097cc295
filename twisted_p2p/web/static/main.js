/** Entry point of the web page: streams the peer's events, and polls its API while the page is visible. */

import { events, get, EventsBuffered, GROUP, hasToken, now, ApiError, useToken } from "./api.js";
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
import { makeTunnelPanel } from "./tunnels.js";
import { makeConsumerPanel } from "./consumers.js";
import { MemberPanel } from "./members.js";
import { LOADED, MessagePanel } from "./messages.js";
import { Receipts } from "./receipts.js";
import { pollServices } from "./services.js";
import { Waves } from "./waves.js";
import { line, make, plural, formatLatency } from "./words.js";

const find = id => document.getElementById(id);
const sleep = seconds => new Promise(resolve => setTimeout(resolve, seconds * 1000));

const network = new Network();
const graph = new NetworkGraph(find("picture"), network, new Waves(network));
const peerList = new PeerList(find("people"), find("card"), network, select, setRecipient, addressPost);
const filter = new MessageFilter(find("filter"), network);
const receipts = new Receipts();
const composer = new Composer(find("say"), network, receipts);
const messagePanel = new MessagePanel(find("talk"), network, graph, filter, composer, receipts);
find("to").addEventListener("click", () => setRecipient(null));
find("store").addEventListener("click", () => addressPost(composer.to.id));
const dictionaryPanel = new DictionaryPanel(find("shared"), find("tab-shared"));
const filePanel = new FilePanel(find("files"), network);
const memberPanel = new MemberPanel(find("members"), find("tab-members"), addressPost);
const groupPanel = new GroupPanel(find("groups"), find("tab-groups"), find("back"));
const tunnelPanel = makeTunnelPanel(find("tunnels"), find("tab-tunnels"));
const consumerPanel = makeConsumerPanel(find("consumers"), find("tab-consumers"));
const charts = new Charts(find("curves"));
new GraphInput(graph, select);
let status = null;
let isLost = false;
let isSilent = false; // the last failed request has timed out, and may never have got a connection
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

/** Send the following messages as posts to the peer with this id. */
function addressPost(id, memberName) {
  setRecipient(composer.postRecipient(id, memberName));
}

// --- status display

/** Render the headline and the list of problems. */
function render() {
  const isDown = isLost || Boolean(groupError);
  const entries = isDown ? [] : [...(isBuffered ? [BUFFERING_PROBLEM] : []), ...findProblems(network, status, now())];
  const [stateClass, headline] = headlineFor(entries.length);
  document.body.className = stateClass;
  setText(find("headline"), headline);
  const name = line(GROUP ? `group ${GROUP}` : (status?.network ?? ""), Infinity);
  setText(find("network"), name);
  setText(document.querySelector("title"), status ? `${headline} – ${name} – ${network.me.name}` : headline);
  const items = entries.map(({ title, text, isBad }) =>
    make("li", isBad ? "bad" : "", make("b", "theirs", title), make("small", "", text)),
  );
  const isNew = !isDown && status?.ready && !status.warnings.some(({ code }) => code === "alone");
  if (isNew && status.peers === 1 && network.here.length < 2) {
    items.push(make("li", "hint", make("b", "", "This peer is alone"), make("small", "", ...howToAddPeer(status))));
  }
  const hasChanged = find("needs").textContent !== items.map(item => item.textContent).join("");
  if (hasChanged) find("needs").replaceChildren(...items);
  setText(find("summary"), summary());
  const { here, me, rings } = network;
  setText(find("me"), status ? [me.nick, me.id.slice(0, 8), me.address].filter(Boolean).join(" · ") : "");
  find("text").disabled = !status; // it keeps the focus during an outage
  composer.updateOffer();
  find("send").disabled = !status || isDown;
  find("text").placeholder = isDown ? "Sending is unavailable" : placeholderFor(here.length - 1);
  const overview = `${plural(here.length, "peer")} in ${plural(rings, "ring")} around this peer.`;
  find("picture").setAttribute("aria-label", `${overview} Use the arrow keys to move between peers, or the Peers tab.`);
}

function placeholderFor(others) {
  if (composer.to) return `Send a ${composer.to.isPost ? "post" : "message"} to ${composer.to.name}`;
  return others < 1 ? "No other peer is online" : "Send a message to all peers";
}

function headlineFor(count) {
  if (isLost) return ["lost", "This peer is not responding"];
  if (groupError) return ["lost", "This group is unavailable"];
  if (!status) return ["", "Connecting …"];
  return count ? ["look", plural(count, "problem")] : ["well", "No problems"];
}

function summary() {
  if (isLost && isSilent) return "It is suspended or overloaded, or its open pages use all six browser connections.";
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
  const [dialog, field] = [find("ask"), find("token")];
  tokenPrompt ??= new Promise(resolve => {
    const refusal = "The peer has refused that token. Without a token file, it has a new one after each restart.";
    find("refused").textContent = hasToken() || field.value ? refusal : "";
    field.value = "";
    dialog.showModal();
    dialog.addEventListener("close", resolve, { once: true });
  }).then(() => {
    useToken(field.value);
    tokenPrompt = null;
  });
  return tokenPrompt;
}

// Opening a URL that differs only in its token does not reload the page.
addEventListener("hashchange", () => {
  if (!find("ask").open) return useToken(location.href);
  find("token").value = location.href;
  find("ask").close();
});

/** Run `task` repeatedly, with exponential backoff after errors. It returns the seconds until its next run. */
async function repeat(task, signal = controller.signal) {
  let backoff = 1;
  while (!signal.aborted) {
    try {
      const pause = await task(signal);
      backoff = 1;
      await sleep(pause);
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError && error.status === 401) {
        await promptForToken();
        continue;
      }
      isLost ||= !(error instanceof ApiError);
      isSilent = error.name === "TimeoutError";
      render();
      await sleep(backoff);
      backoff = Math.min(10, backoff * 2);
    }
  }
}

async function pollStatus(signal) {
  status = await get("status", signal).catch(error => {
    if (GROUP && [404, 409].includes(error.status)) [groupError, isLost] = [error.message, false];
    throw error;
  });
  groupError = "";
  isLost = false;
  groupPanel.update(status.groups);
  tunnelPanel.update(status.tunnels);
  consumerPanel.update(status.consumers);
  memberPanel.update(status.member_list, status.warnings.some(warning => warning.code === "expelled"));
  render();
  return 5;
}

async function pollPeers(signal) {
  isStale = false;
  network.updatePeers(await get("peers", signal));
  isLost = false;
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

const reloadServices = () => pollServices(find("services"), network, controller.signal).catch(() => {});
setInterval(reloadServices, 10_000); // the signal is aborted while the page is hidden

const reloadFiles = () => filePanel.poll(controller.signal).catch(() => {});
filePanel.search.addEventListener("input", reloadFiles);

let isStale = false;

/** Reload the peer list after a membership change. Changes in quick succession share one request. */
async function refresh() {
  if (isStale) return;
  isStale = true;
  await sleep(Math.max(0.3, network.peers.size / 300)); // reload a large list less often
  if (isStale) await pollPeers(controller.signal).catch(() => {});
}

// --- the event stream, which stays open while the page is hidden, because the peer does not store direct messages

let patternChange = new AbortController();
/** The id of the last event, by query. Only the entries for no filter and for the present one are kept. */
const positions = new Map();

filter.onChange = isNewPattern => {
  if (isNewPattern) patternChange.abort();
  if (isNewPattern) for (const query of positions.keys()) if (query) positions.delete(query);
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
 * The peer applies the pattern to broadcasts, so it finds older matches in its log, and sends no unwanted values.
 * Direct messages are not stored, so the page takes them all.
 */
async function readEvents(signal) {
  const { query } = filter;
  const start = positions.has(query) ? `after=${positions.get(query)}` : `last=${LOADED}`;
  for await (const batch of events(`events?own=1&${start}&most=500&all_direct=1${query}`, signal, "message")) {
    if (batch.length) isBuffered = false;
    else await pollPeers(signal);
    const payloads = batch.map(({ data }) => data);
    const kinds = payloads.map(({ event }) => event);
    if (kinds.some(kind => !["message", "direct", "cursor"].includes(kind))) refresh();
    if (!batch.length || kinds.includes("joined")) receipts.recount();
    messagePanel.add(payloads);
    const position = batch.findLast(({ id }) => id)?.id;
    if (position && query === filter.query) positions.set(query, position);
  }
}

// A browser opens six connections to the peer for all of its tabs, and each stream holds one. A hidden page therefore
// closes its stream once this many other pages have been shown after it.
const MAX_NEWER_PAGES = 3;
const otherPages = new BroadcastChannel("p2p-pages");
const pageId = Math.random();
const newerPages = new Set();
let stream = null;

function closeStream() {
  if (stream) messagePanel.note("The page was in the background here, and may have missed direct messages.");
  stream?.abort();
  stream = null;
}

otherPages.addEventListener("message", ({ data }) => {
  if (document.hidden && newerPages.add(data).size >= MAX_NEWER_PAGES) closeStream();
});
addEventListener("pagehide", closeStream); // the browser may keep the page for its Back button

function restartPolling() {
  controller.abort();
  if (document.hidden) return;
  controller = new AbortController();
  newerPages.clear();
  otherPages.postMessage(pageId);
  if (!stream) repeat(follow, (stream = new AbortController()).signal);
  for (const task of [pollStatus, pollPeers, pollMap]) repeat(task);
  repeat(signal => dictionaryPanel.pollList(signal));
  repeat(signal => dictionaryPanel.pollKeys(signal));
  repeat(signal => memberPanel.poll(signal));
  repeat(signal => receipts.poll(signal));
  repeat(() => reloadFiles().then(() => 1));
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

// Only the selected tab can be reached with the Tab key, so it must not be a hidden one.
new MutationObserver(() => {
  const selected = tabs.find(tab => tab.ariaSelected === "true");
  if (!selected.hidden) return;
  const hadFocus = [selected, document.body].includes(document.activeElement);
  open(tabs[0]);
  if (hadFocus) tabs[0].focus({ preventScroll: true });
}).observe(document.querySelector("nav"), { subtree: true, attributeFilter: ["hidden"] });

document.addEventListener("visibilitychange", restartPolling);
restartPolling();
