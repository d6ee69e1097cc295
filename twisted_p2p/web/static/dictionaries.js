/** The Dictionaries tab: lists the shared dictionaries that the peer has open, and shows their keys live. */

import { events, get } from "./api.js";
import { showValue } from "./values.js";
import { line, make, plural } from "./words.js";

const MAX_KEYS = 500; // per dictionary

export class DictionaryPanel {
  constructor(container, tab) {
    this.container = container;
    this.tab = tab;
    this.open = new Map(); // maps each name to its key count element
  }

  /** Fetch the list of dictionaries. The tab is hidden if there are none. */
  async poll(signal) {
    const found = await get("dictionaries", signal);
    this.tab.hidden = !found.length;
    for (const { name, keys } of found) {
      if (!this.open.has(name)) this.add(name);
      this.open.get(name).count.textContent = plural(keys, "key");
    }
    return 5;
  }

  add(name) {
    const count = make("small");
    const rows = make("table");
    const element = make("details", "", make("summary", "", make("b", "", line(name)), " ", count), rows);
    this.open.set(name, { count });
    this.container.append(element);
    let controller = new AbortController();
    element.addEventListener("toggle", () => {
      controller.abort();
      controller = new AbortController();
      if (element.open) this.follow(name, rows, controller.signal);
    });
  }

  /** Show the keys and each change until the dictionary is collapsed. Reconnect if the peer is unavailable. */
  async follow(name, rows, signal) {
    while (!signal.aborted) {
      const values = new Map(); // by key: {source, row}
      try {
        for await (const batch of events(`dictionaries/${encodeURIComponent(name)}?watch=1`, signal, "value")) {
          for (const { data } of batch) {
            if ("value" in data) values.set(data.key, { source: data.value });
            else values.delete(data.key);
          }
          show(rows, values);
        }
      } catch {
        // Retry below.
      }
      await new Promise(resolve => setTimeout(resolve, 1000));
    }
  }
}

function show(rows, values) {
  const keys = [...values.keys()].sort();
  // An unchanged value keeps its row, and so stays expanded.
  const shown = keys.slice(0, MAX_KEYS).map(key => {
    const value = values.get(key);
    return (value.row ??= make("tr", "", make("td", "theirs", line(key)), make("td", "", showValue(value, key))));
  });
  const omitted = keys.length - MAX_KEYS;
  if (omitted > 0) shown.push(make("tr", "", make("td", "", `and ${plural(omitted, "more key")}`)));
  const wanted = new Set(shown);
  for (const row of [...rows.children]) if (!wanted.has(row)) row.remove();
  let next = rows.firstChild;
  for (const row of shown) {
    if (row === next) next = row.nextSibling;
    else rows.insertBefore(row, next);
  }
}
