/** The Services tab: lists the topics on which peers answer requests. */

import { get } from "./api.js";
import { formatCapped, formatNames, line, make } from "./words.js";

const MAX_ROWS = 200;

/** Reload the list if it is visible, because each look-up queries all peers. */
export async function pollServices(box, network, signal) {
  if (box.hidden) return;
  const services = await get("services", signal);
  const rows = services.slice(0, MAX_ROWS).map(({ topic, workers }) => {
    const names = workers.map(id => network.nameOf(id));
    const title = topic === null ? make("i", "", "any other topic") : line(topic, Infinity) || '""';
    const cells = [title, formatNames(names, 8)];
    return make("tr", "", ...cells.map(content => make("td", "theirs", content)));
  });
  const caption = `Topics on which peers answer requests: ${formatCapped(rows.length, services.length)}`;
  box.querySelector("caption").textContent = rows.length ? caption : "No peer answers requests yet.";
  box.querySelector("tbody").replaceChildren(...rows);
}
