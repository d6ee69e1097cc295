/** Entry point of the web page: streams the peer's events, and polls its API while the page is visible. */

import { get, GROUP, hasToken, now, ApiError, retryDelay, useToken } from "./api.js";
import { Charts } from "./charts.js";
import { Composer } from "./composer.js";
import { Connection } from "./connection.js";
import { EventFeed } from "./feed.js";
import { FilePanel } from "./files.js";
import { MessageFilter } from "./filter.js";
import { GraphInput } from "./input.js";
import { Network } from "./network.js";
import { PeerList } from "./peers.js";
import { NetworkGraph } from "./graph.js";
import { findExpulsions, findProblems, howToAddPeer } from "./reasons.js";
import { DictionaryPanel } from "./dictionaries.js";
import { GroupPanel } from "./groups.js";
import { makeTunnelPanel } from "./tunnels.js";
import { makeConsumerPanel } from "./consumers.js";
import { MemberPanel } from "./members.js";
import { MessagePanel } from "./messages.js";
import { Receipts } from "./receipts.js";
import { pollServices } from "./services.js";
import { Tabs } from "./tabs.js";
import { Waves } from "./waves.js";
import { line, make, plural, formatLatency, setText, wrappable } from "./words.js";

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
const connection = new Connection({ onChange: render, onRecovery: resume });
const feed = new EventFeed(connection, filter, { onConnect, onEvents, onBreak });
const tabs = new Tabs(document.querySelector("nav"), onTabOpened);

function select(peer) {
  graph.selected = peer;
  peerList.describe(peer);
  graph.requestFrame();
}

/** Address the following messages to `peer` only, or to all peers if it is null. */
function setRecipient(peer) {
  select(null);
  tabs.open(find("tab-talk"));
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
  const { isDown } = connection;
  const entries = isDown ? [] : findProblems(network, status, now());
  if (connection.state === "blocked") {
    entries.unshift({ title: "New messages are not reaching this page", text: connection.error.message, isBad: true });
  }
  const [stateClass, headline] = headlineFor(entries.length);
  document.body.className = stateClass;
  setText(find("headline"), headline);
  const name = line(GROUP ? `group ${GROUP}` : (status?.network ?? ""), Infinity);
  if (find("network").textContent !== name) find("network").replaceChildren(...wrappable(name));
  setText(document.querySelector("title"), status ? `${headline} – ${name} – ${network.me.name}` : headline);
  const item = (kind, title, ...text) => make("li", kind, make("b", "theirs", title), make("small", "", ...text));
  const items = entries.map(({ title, text, isBad }) => item(isBad ? "bad" : "", title, text));
  if (!isDown) items.push(...findExpulsions(network).map(({ title, text }) => item("hint", title, text)));
  const isNew = !isDown && status?.ready && !status.warnings.some(({ code }) => code === "alone");
  if (isNew && status.peers === 1 && network.here.length < 2) {
    items.push(item("hint", "This peer is alone", ...howToAddPeer(status)));
  }
  const hasChanged = find("needs").textContent !== items.map(each => each.textContent).join("");
  if (hasChanged) find("needs").replaceChildren(...items);
  markMoreProblems();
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

/** Phones show no scroll bar, so the list has to indicate that it continues. */
function markMoreProblems() {
  const { classList, scrollHeight, scrollTop, clientHeight } = find("needs");
  classList.toggle("has-more", scrollHeight - scrollTop - clientHeight > 8);
}
find("needs").addEventListener("scroll", markMoreProblems);
addEventListener("resize", markMoreProblems);

function placeholderFor(others) {
  if (composer.to) return `Send a ${composer.to.isPost ? "post" : "message"} to ${composer.to.name}`;
  return others < 1 ? "No other peer is online" : "Send a message to all peers";
}

function headlineFor(count) {
  const { state, error } = connection;
  if (state === "connecting") return ["", "Connecting …"];
  if (state === "reconnecting") return ["look", "Reconnecting …"];
  if (state === "locked") return ["lost", "This page needs the access token"];
  if (state === "refused" && GROUP && [404, 409].includes(error.status)) return ["lost", "This group is unavailable"];
  if (state === "refused") return ["lost", error.status === 403 ? "Access denied" : "This peer reports an error"];
  if (connection.isDown) return ["lost", "This peer is not responding"];
  return count ? ["look", plural(count, "problem")] : ["well", "No problems"];
}

function summary() {
  const { state, error } = connection;
  if (state === "silent") return "It is suspended or overloaded, or its open pages use all six browser connections.";
  if (state === "unreachable") return "It has stopped or is overloaded. This page will reconnect automatically.";
  if (state === "refused") return error.message;
  if (!status || state === "locked") return "";
  const { here } = network;
  const far = Math.max(...here.map(peer => peer.trip ?? 0));
  const reach = far && here.length > 1 ? ` Broadcast latency: ${formatLatency(far / 2)}.` : "";
  return `${plural(here.length, "peer")}.${reach}`;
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
async function repeat(task) {
  const { signal } = controller;
  let failures = 0;
  while (!signal.aborted) {
    try {
      const pause = await task(signal);
      failures = 0;
      await sleep(pause);
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError && error.status === 401) await promptForToken();
      else await sleep(retryDelay(failures++));
    }
  }
}

async function pollStatus(signal) {
  const before = status;
  status = await get("status", signal).catch(error => {
    if (!signal.aborted) connection.onStatusFailed(error);
    throw error;
  });
  groupPanel.update(status.groups);
  tunnelPanel.update(status.tunnels, status.tunnel_count);
  consumerPanel.update(status.consumers, status.consumer_count);
  memberPanel.update(status.member_list, status.warnings.some(warning => warning.code === "expelled"));
  if (before && before.member_list?.version !== status.member_list?.version) refresh(); // an expulsion has no event
  connection.onStatus();
  return 5;
}

async function pollPeers(signal) {
  isStale = false;
  network.updatePeers(await get("peers", signal));
  receipts.includeReturned(network);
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

filter.onChange = isNewPattern => {
  if (isNewPattern) feed.refilter();
  messagePanel.refilter(isNewPattern);
};

async function onConnect(signal) {
  await pollPeers(signal);
  receipts.recount();
}

function onEvents(events) {
  const kinds = events.map(({ event }) => event);
  if (kinds.some(kind => !["message", "direct", "cursor"].includes(kind))) refresh();
  if (kinds.includes("joined")) receipts.recount();
  messagePanel.add(events);
}

function onBreak() {
  messagePanel.note("The page was disconnected here, and may have missed direct messages.");
  restartPolling(); // the status tells whether the peer is gone
}

// A browser opens six connections to the peer for all of its tabs, and each stream holds one. A hidden page therefore
// closes its stream once this many other pages have been shown after it.
const MAX_NEWER_PAGES = 3;
const otherPages = new BroadcastChannel("p2p-pages");
const pageId = Math.random();
const newerPages = new Set();

otherPages.addEventListener("message", ({ data }) => {
  if (document.hidden && newerPages.add(data).size >= MAX_NEWER_PAGES) feed.stop();
});
addEventListener("pagehide", () => feed.stop()); // the browser may keep the page for its Back button

function restartPolling() {
  controller.abort();
  if (document.hidden) return;
  controller = new AbortController();
  for (const task of [pollStatus, pollPeers, pollMap]) repeat(task);
  repeat(signal => dictionaryPanel.pollList(signal));
  repeat(signal => dictionaryPanel.pollKeys(signal));
  repeat(signal => memberPanel.poll(signal));
  repeat(signal => receipts.poll(signal));
  repeat(() => reloadFiles().then(() => 1));
}

/** Load everything now, instead of after each task's backoff. */
function resume() {
  restartPolling();
  if (document.hidden) return;
  newerPages.clear();
  otherPages.postMessage(pageId);
  feed.start();
}

function onTabOpened() {
  peerList.show();
  reloadServices();
  reloadFiles();
}

document.addEventListener("visibilitychange", resume);
resume();
tabs.show();
