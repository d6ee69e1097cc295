/** A tab with a table of records from the status. The tab appears with the first record, and stays. */

import { make } from "./words.js";

export class StatusTable {
  /** `describe` turns a record into `names`, which others have chosen, `figures`, and the row's `title`. */
  constructor(box, tab, columns, describe) {
    Object.assign(this, { tab, columns, describe, body: make("tbody") });
    const head = make("tr", "", ...columns.map(text => make("th", "", text)));
    for (const cell of head.children) cell.scope = "col";
    box.append(make("table", "", make("thead", "", head), this.body));
  }

  update(records = []) {
    if (records.length) this.tab.hidden = false;
    this.body.replaceChildren(...records.map(record => this.row(this.describe(record))));
  }

  row({ names, figures, title }) {
    const cells = [...names.map(text => make("td", "theirs", text)), ...figures.map(text => make("td", "", text))];
    this.columns.forEach((label, index) => (cells[index].dataset.label = label)); // for narrow screens
    return Object.assign(make("tr", "", ...cells), { title });
  }
}
