/** Displays a value, given as {source, isBinary}: its JSON text, which is a base64 string if the value is bytes. */

import { layOut } from "./json.js";
import { button, formatSize, line, make, plain, plural } from "./words.js";

const MAX_COLLAPSED = 140; // characters
const MAX_EXPANDED = 20_000; // characters; the download has the rest
const HEX_BYTES = 6; // enough to recognise a file format; a multiple of 3, which base64 encodes without padding
const DOWNLOAD_LIFETIME = 10_000; // ms for which the browser can fetch a download

const bytesOf = base64 => Uint8Array.from(atob(base64), char => char.charCodeAt(0));

const isString = source => source[0] === '"';

/** Return the number of characters of a string, or else of the JSON text. */
function lengthOf(source) {
  const text = isString(source) ? JSON.parse(source) : source;
  return text.length - (text.match(/[\ud800-\udbff]/g)?.length ?? 0);
}

function binarySize(source) {
  const padding = source.endsWith('=="') ? 2 : source.endsWith('="') ? 1 : 0;
  return ((source.length - 2) / 4) * 3 - padding;
}

/** Return the first `longest` characters of [text, kind] pieces as nodes, and whether there are more. */
function colour(pieces, longest) {
  const nodes = [];
  let room = longest;
  for (const [text, kind] of pieces) {
    const shown = plain(text.length > room ? `${text.slice(0, room).replace(/\p{Cs}$/u, "")}…` : text);
    nodes.push(kind ? make("span", kind, shown) : shown);
    room -= text.length;
    if (room < 0) break;
  }
  return { nodes, isCut: room < 0 };
}

/** Create a button that saves a file. The type makes the browser save the content, and never interpret it. */
function downloadButton(name, extension, getContent) {
  return button("Download", () => {
    const link = make("a");
    link.href = URL.createObjectURL(new Blob([getContent()], { type: "application/octet-stream" }));
    link.download = `${name.replace(/[^\p{L}\p{N}]+/gu, "-").replace(/^-|-$/g, "") || "message"}.${extension}`;
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), DOWNLOAD_LIFETIME);
  });
}

function showBinary(source, name) {
  const size = binarySize(source);
  const first = bytesOf(source.slice(1, Math.min(source.length - 1, 1 + (HEX_BYTES / 3) * 4)));
  const hex = [...first].map(byte => byte.toString(16).padStart(2, "0")).join(" ") + (size > HEX_BYTES ? " …" : "");
  const label = make("span", "binary", `binary, ${formatSize(size)}`);
  label.title = plural(size, "byte");
  const download = downloadButton(name, "bin", () => bytesOf(source.slice(1, -1)));
  return make("div", "value", label, " ", make("code", "hex", hex), " ", download);
}

/** Return the expanded form: a string with its line breaks, or else indented JSON. */
function expand(source, name) {
  const pieces = isString(source) ? [[JSON.parse(source), "string"]] : layOut(source, true);
  const { nodes, isCut } = colour(pieces, MAX_EXPANDED);
  const text = make("pre", "theirs", ...nodes);
  text.tabIndex = 0;
  const note = isCut ? `Only the first ${plural(MAX_EXPANDED, "character")} are shown. ` : "";
  const download = isString(source)
    ? downloadButton(name, "txt", () => JSON.parse(source))
    : downloadButton(name, "json", () => source);
  return make("div", "", text, make("small", "", note, download));
}

/** Create the element for a value. A long one is collapsed. `name` is the basis of a download's file name. */
export function showValue({ source, isBinary }, name) {
  if (isBinary) return showBinary(source, name);
  const { nodes, isCut } = colour(layOut(source, false), MAX_COLLAPSED);
  const preview = make("code", "theirs", ...nodes);
  if (!isCut) return make("div", "value", preview);
  const summary = make("summary", "", preview, make("small", "", plural(lengthOf(source), "character")));
  const details = make("details", "value", summary);
  details.addEventListener("toggle", () => {
    if (!details.open) summary.nextSibling?.remove();
    if (!details.open || summary.nextSibling) return;
    details.append(expand(source, name));
    details.scrollIntoView({ block: "nearest" });
  });
  return details;
}

/** Replace the element of a value with that of its successor, which stays expanded, scrolled and focused. */
export function replaceValue(old, value, name) {
  const controls = element => [...element.querySelectorAll("summary, pre, button")];
  const focused = controls(old).indexOf(document.activeElement);
  const scrollTop = old.querySelector("pre")?.scrollTop;
  const element = showValue(value, name);
  old.replaceWith(element);
  if (old.open && element.matches("details")) {
    element.open = true;
    element.appendChild(expand(value.source, name)).firstChild.scrollTop = scrollTop;
  }
  controls(element)[focused]?.focus({ preventScroll: true });
}

/** Return the texts that a search covers: the value as its row shows it, and with the escapes of strings resolved. */
export function searchTexts({ source, isBinary }) {
  if (isBinary) return [previewValue({ source, isBinary })];
  const pieces = [...layOut(source, false)].map(([text]) => text);
  const resolved = pieces.map(text => (isString(text) && text.includes("\\") ? `"${JSON.parse(text)}"` : text));
  return [pieces, resolved].map(texts => plain(texts.join("")));
}

/** Describe a value in one line of at most `longest` characters. */
export function previewValue({ source, isBinary }, longest) {
  return isBinary ? `binary, ${formatSize(binarySize(source))}` : line(source.slice(0, 2 * longest), longest);
}
