/** The Groups tab: lists the peer's groups, each with a link to its own page. */

import { GROUP } from "./api.js";
import { formatInteger, make, plural, wrappable } from "./words.js";

/** Return a link to a group's page, or to the main page if there is no `group`. */
export function groupLink(text, group, tab) {
  const anchor = make("a", "", make("span", "", ...wrappable(text)));
  anchor.href = group ? `?${new URLSearchParams({ group, ...(tab && { tab }) })}` : location.pathname;
  return anchor;
}

function row({ name, state, members, unreachable, error, ...flags }) {
  const kind = flags.private ? "private" : flags.ephemeral ? "ephemeral" : "public";
  const missing = Object.keys(unreachable).length;
  const detail = error || (missing ? `${plural(missing, "peer")} unreachable` : "");
  const cells = [groupLink(name, name), kind, detail ? `${state}: ${detail}` : state, formatInteger(members)];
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
    if (GROUP) back.append(groupLink("← Main network"));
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
