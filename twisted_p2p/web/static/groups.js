/** The Groups tab: lists the peer's groups, each with a link to its own page. */

import { GROUP } from "./api.js";
import { formatInteger, make, plural } from "./words.js";

function link(text, group) {
  const anchor = make("a", "", text);
  anchor.href = group ? `?group=${encodeURIComponent(group)}` : location.pathname;
  return anchor;
}

function row({ name, state, members, unreachable, error, ...flags }) {
  const kind = flags.private ? "private" : flags.ephemeral ? "ephemeral" : "public";
  const missing = Object.keys(unreachable).length;
  const detail = error || (missing ? `${plural(missing, "peer")} unreachable` : "");
  const cells = [link(name, name), kind, detail ? `${state}: ${detail}` : state, formatInteger(members)];
  return make("tr", "", ...cells.map(content => make("td", "", content)));
}

export class GroupPanel {
  #shown = "";

  constructor(box, tab, back) {
    this.tab = tab;
    this.body = make("tbody");
    const head = make("tr", "", ...["name", "kind", "state", "members"].map(text => make("th", "", text)));
    for (const cell of head.children) cell.scope = "col";
    box.append(make("table", "", make("thead", "", head), this.body));
    back.hidden = !GROUP;
    if (GROUP) back.append(link("← Main network"));
  }

  /** Take the `groups` field of the status. The tab is hidden if there are none. */
  update(groups = []) {
    const text = JSON.stringify(groups);
    if (text === this.#shown) return; // new rows would lose the keyboard focus
    this.#shown = text;
    this.tab.hidden = !groups.length;
    this.body.replaceChildren(...groups.map(row));
  }
}
