/** The Members tab: a read-only view of the network's member list, which offers posts to offline members. */

import { get } from "./api.js";
import { button, formatInteger, line, make, plural, wrappable } from "./words.js";

const MAX_ROWS = 200;
const MAX_NAME_LENGTH = 128; // in UTF-16 units, so no valid name is cut
const MIN_AGE = 5; // seconds for which a short list is reused
const ENTRIES_PER_SECOND = 300; // a long list is reused for longer, because it is expensive for the peer

function describe({ peer, kind, online, enforces }) {
  if (!peer) return line(kind).replace("-invitation", " invitation");
  return (online ? "online" : "offline") + (enforces === false ? ", does not enforce the list" : "");
}

function row(entry, addressPost) {
  const name = line(entry.name, MAX_NAME_LENGTH);
  const state = make("td", "", describe(entry));
  if (entry.peer && !entry.online) {
    const offer = button("Send a private post", () => addressPost(entry.peer, name));
    offer.dataset.peer = entry.peer;
    state.append(" ", offer);
  }
  const label = make("span", "theirs", ...wrappable(name));
  return make("tr", "", make("td", "", label), state, make("td", "", entry.peer.slice(0, 8)));
}

export class MemberPanel {
  #summary = null;
  #isExpelled = false;
  #entries = null;
  #fetchedAt = -Infinity;

  constructor(box, tab, addressPost) {
    Object.assign(this, { box, tab, addressPost });
    this.search = make("input");
    this.search.type = "search";
    this.search.placeholder = "Search by name or id";
    this.search.setAttribute("aria-label", this.search.placeholder);
    this.search.addEventListener("input", () => this.#show());
    this.caption = make("caption", "soft");
    this.body = make("tbody");
    const head = make("tr", "", ...["name", "state", "id"].map(text => make("th", "", text)));
    for (const cell of head.children) cell.scope = "col";
    box.append(this.search, make("table", "", this.caption, make("thead", "", head), this.body));
  }

  /** Take the `member_list` field of the status. The tab is hidden if the network has no list. */
  update(summary, isExpelled) {
    if (summary?.version !== this.#summary?.version || isExpelled !== this.#isExpelled) this.#fetchedAt = -Infinity;
    this.#isExpelled = isExpelled;
    this.#summary = summary;
    this.tab.hidden = !summary;
  }

  /** Fetch the list if the tab is open and the last copy is old. Return the seconds until the next call. */
  async poll(signal) {
    const maxAge = Math.max(MIN_AGE, (this.#entries?.length ?? 0) / ENTRIES_PER_SECOND);
    if (!this.box.hidden && performance.now() / 1000 - this.#fetchedAt > maxAge) {
      this.#entries = await get("members", signal);
      this.#fetchedAt = performance.now() / 1000;
      for (const entry of this.#entries) entry.text = `${entry.name}\n${entry.peer}`.normalize().toLowerCase();
      this.#show();
    }
    return 0.25;
  }

  #show() {
    if (!this.#entries) return;
    const members = this.#entries.filter(entry => entry.peer).length;
    const invitations = plural(this.#entries.length - members, "open invitation");
    const outdated = this.#isExpelled ? ". This list is outdated, because this peer is no longer a member." : "";
    this.caption.textContent = `${plural(members, "member")} and ${invitations}${outdated}`;
    const word = this.search.value.trim().normalize().toLowerCase();
    const found = this.#entries.filter(entry => entry.text.includes(word));
    found.sort((a, b) => (b.enforces === false) - (a.enforces === false)); // these need attention
    const rows = found.slice(0, MAX_ROWS).map(entry => row(entry, this.addressPost));
    const omitted = found.length - MAX_ROWS;
    if (omitted > 0) rows.push(make("tr", "", make("td", "", `and ${formatInteger(omitted)} more`)));
    if (!found.length) rows.push(make("tr", "", make("td", "", "No matching members.")));
    const focused = this.body.contains(document.activeElement) && document.activeElement.dataset.peer;
    this.body.replaceChildren(...rows);
    if (focused) this.body.querySelector(`[data-peer="${CSS.escape(focused)}"]`)?.focus();
  }
}
