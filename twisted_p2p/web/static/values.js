/** Displays a value, given as {source, isBinary}: its JSON text, which is a base64 string if the value is bytes. */

import { layOut } from "./json.js";
import { button, formatSize, line, make, plain, plural } from "./words.js";

const MAX_COLLAPSED = 140; // characters
const MAX_EXPANDED = 20_000; // characters; the download has the rest
const HEX_BYTES = 6; // enough to recognise a file format; a multiple of 3, which base64 encodes without padding
const DOWNLOAD_LIFETIME = 10_000; // ms for which the browser can fetch a download

const bytesOf = base64 => Uint8Array.from(atob(base64), char => char.charCodeAt(0));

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
  const pieces = source[0] === '"' ? [[JSON.parse(source), "string"]] : layOut(source, true);
  const { nodes, isCut } = colour(pieces, MAX_EXPANDED);
  const text = make("pre", "theirs", ...nodes);
  text.tabIndex = 0;
  const note = isCut ? `Only the first ${plural(MAX_EXPANDED, "character")} are shown. ` : "";
  return make("div", "", text, make("small", "", note, downloadButton(name, "json", () => source)));
}

/** Create the element for a value. A long one is collapsed. `name` is the basis of a download's file name. */
export function showValue({ source, isBinary }, name) {
  if (isBinary) return showBinary(source, name);
  const { nodes, isCut } = colour(layOut(source, false), MAX_COLLAPSED);
  const preview = make("code", "theirs", ...nodes);
  if (!isCut) return make("div", "value", preview);
  const summary = make("summary", "", preview, make("small", "", plural(source.length, "character")));
  const details = make("details", "value", summary);
  details.addEventListener("toggle", () => {
    summary.nextSibling?.remove();
    if (!details.open) return;
    details.append(expand(source, name));
    details.scrollIntoView({ block: "nearest" });
  });
  return details;
}

/** Describe a value in one line of at most `longest` characters. */
export function previewValue({ source, isBinary }, longest) {
  return isBinary ? `binary, ${formatSize(binarySize(source))}` : line(source.slice(0, 2 * longest), longest);
}
