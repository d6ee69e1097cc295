/** Text utilities: sanitises text from other peers, and formats times, numbers and lists. */

/** Remove control and bidirectional formatting characters, except newlines and tabs. */
export function plain(text) {
  return String(text).replace(/[^\P{Cc}\n\t]|[\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu, "");
}

/** Write the characters that `plain` removes as escapes, so that different texts do not look equal. */
export function visible(text) {
  return text.replace(/[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}\u200b\ufeff]/gu, char => {
    return `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

/** Sanitise text and truncate it to one line. */
export function line(text, longest = 60) {
  const short = plain(text).replace(/\s+/gu, " ").trim();
  return short.length > longest ? `${[...short].slice(0, longest - 1).join("")}…` : short;
}

/** Shorten a name in the middle, because generated names often differ only at the end. */
export function shorten(name, longest) {
  const chars = [...name];
  if (chars.length <= longest) return name;
  const tail = Math.floor(longest / 2);
  return `${chars.slice(0, longest - tail - 1).join("")}…${chars.slice(-tail).join("")}`;
}

/** Create an element. Strings in `content` become text nodes, never markup. */
export function make(tag, className, ...content) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...content);
  return element;
}

/** Return a name as nodes that may wrap after each "_" and ".", so that a long one does not break inside a word. */
export const wrappable = name => name.split(/(?<=[_.])(?=[^_.])/).flatMap(part => [make("wbr"), part]).slice(1);

/** Make `elements` the children of `parent`. Those that remain keep the focus and any selected text. */
export function showInOrder(parent, elements) {
  const wanted = new Set(elements);
  for (const child of [...parent.children]) if (!wanted.has(child)) child.remove();
  let next = parent.firstChild;
  for (const element of elements) {
    if (element === next) next = element.nextSibling;
    else parent.insertBefore(element, next);
  }
}

/** Set an element's text. An equal text is left alone, so that it stays selected and is not announced again. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

export function button(text, press, className = "") {
  const made = make("button", className, text);
  made.type = "button";
  made.addEventListener("click", press);
  return made;
}

export const formatInteger = number => Math.round(number).toLocaleString("en");

/** Format the length of a list that may be capped: "30 of 120", or "12". */
export const formatCapped = (shown, total) =>
  (shown < total ? `${formatInteger(shown)} of ` : "") + formatInteger(total);

/** Format a chart value, with one decimal place if it is small. */
export const formatApproximate = number =>
  number >= 10 || Number.isInteger(number) ? formatInteger(number) : number.toFixed(1);

export const plural = (count, one, many = `${one}s`) => `${formatInteger(count)} ${count === 1 ? one : many}`;

/** Format a number of bytes: 12 bytes, 48.2 kB, 1.0 MB. */
export function formatSize(bytes) {
  if (bytes < 1000) return plural(bytes, "byte");
  const power = [1, 2, 3].find(each => bytes < 999.95 * 1000 ** each) ?? 4;
  return `${(bytes / 1000 ** power).toFixed(1)} ${"kMGT"[power - 1]}B`;
}

/** Format a latency given in seconds: under 1 ms, 84 ms, 1.2 s. */
export function formatLatency(seconds) {
  const ms = seconds * 1000;
  if (ms >= 1000) return `${seconds.toFixed(1)} s`;
  return ms >= 1 ? `${Math.round(ms)} ms` : "under 1 ms";
}

/** Format a duration given in seconds. */
export function formatDuration(seconds) {
  if (seconds < 60) return `${Math.max(1, Math.round(seconds))} s`;
  return seconds < 5400 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

/** Format a list of names: "ann, bob and 3 others". */
export function formatNames(names, limit = 3) {
  const shown = names.length > limit ? [...names.slice(0, limit - 1), `${names.length - limit + 1} others`] : names;
  return shown.length > 1 ? `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}` : shown.join("");
}

/** Format the time of day, preceded by the date if it is not today. */
export function clock(seconds) {
  const then = new Date(seconds * 1000);
  const time = then.toTimeString().slice(0, 8);
  if (then.toDateString() === new Date().toDateString()) return time;
  return `${then.toLocaleDateString("sv")} ${time}`; // the Swedish locale gives 2026-03-01
}
