/** The Consumers tab: lists the program's subscriptions and message callbacks, and how far behind each is. */

import { StatusTable } from "./table.js";
import { formatDuration, formatInteger, line } from "./words.js";

const COLUMNS = ["consumer", "state", "waiting", "unacknowledged", "skipped"];

function stateOf({ open, stalled, running_for: seconds }) {
  if (!open) return "not open";
  const running = seconds === null ? "" : `running for ${formatDuration(seconds)}`;
  return [stalled && "stalled", running].filter(Boolean).join(", ") || "idle";
}

function describe(consumer) {
  const topics = consumer.topics.map(topic => line(topic) || '""').join(", ");
  const waiting = formatInteger(consumer.waiting) + (consumer.more_in_log ? "+" : "");
  return {
    names: [consumer.name ? `${line(consumer.name, Infinity)} (${topics})` : topics],
    figures: [stateOf(consumer), waiting, ...[consumer.unacknowledged, consumer.skipped].map(formatInteger)],
    title: consumer.function,
  };
}

export const makeConsumerPanel = (box, tab) => new StatusTable(box, tab, COLUMNS, describe);
