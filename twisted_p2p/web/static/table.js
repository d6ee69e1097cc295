/** A tab with a table of records from the status. The tab appears with the first record, and stays. */

import { formatCapped, make, wrappable } from "./words.js";

export class StatusTable {
  /** `describe` turns a record into `names`, which others have chosen, `figures`, and the row's `title`. */
  constructor(box, tab, columns, describe) {
    Object.assign(this, { tab, columns, describe, body: make("tbody"), caption: make("caption", "soft") });
    const head = make("tr", "", ...columns.map(text => make("th", "", text)));
    for (const cell of head.children) cell.scope = "col";
    box.append(make("table", "", this.caption, make("thead", "", head), this.body));
  }

  /** `total` is the number of records, if the status lists only some. */
  update(records = [], total = 0) {
    this.caption.textContent = total > records.length ? formatCapped(records.length, total) : "";
    if (records.length) this.tab.hidden = false;
    this.body.replaceChildren(...records.map(record => this.row(this.describe(record))));
  }

  row({ names, figures, title }) {
    const cells = names.map(text => make("td", "theirs", ...wrappable(text)));
    cells.push(...figures.map(text => make("td", "", text)));
    this.columns.forEach((label, index) => (cells[index].dataset.label = label)); // for narrow screens
    return Object.assign(make("tr", "", ...cells), { title });
  }
}
