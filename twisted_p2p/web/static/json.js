/** Works on the source text of valid JSON. Parsing would round integers above 2^53, turn 1.0 into 1, and sort keys. */

const SCALAR = /[^\s,:[\]{}"]+|\S/y;

/** Return the index after the string that starts at `start`. */
function stringEnd(text, start) {
  for (let end = text.indexOf('"', start + 1); end >= 0; end = text.indexOf('"', end + 1)) {
    let before = end - 1;
    while (text[before] === "\\") before--;
    if ((end - before) % 2) return end + 1;
  }
  return text.length;
}

/** Return the index of the comma or bracket that follows the value at `start`. */
function valueEnd(text, start) {
  let depth = 0;
  for (let at = start; at < text.length; at++) {
    const char = text[at];
    if (char === '"') at = stringEnd(text, at) - 1;
    else if (char === "[" || char === "{") depth++;
    else if ((char === "]" || char === "}") && --depth < 0) return at;
    else if (char === "," && !depth) return at;
  }
  return text.length;
}

/** Parse an object, but leave the value of its field `name` as source text. */
export function parseExcept(text, name) {
  for (let key = text.indexOf('"'); key >= 0; ) {
    const start = text.indexOf(":", stringEnd(text, key)) + 1;
    const end = valueEnd(text, start);
    if (text.startsWith(`"${name}"`, key)) {
      // A slice would keep the whole chunk that it arrived in alive, so copy it.
      const source = structuredClone(text.slice(start, end).trim());
      return { ...JSON.parse(`${text.slice(0, start)}0${text.slice(end)}`), [name]: source };
    }
    key = text.indexOf('"', end);
  }
  return JSON.parse(text);
}

/** Yield the strings, numbers, literals and punctuation marks. */
function* tokens(text) {
  for (let at = 0; at < text.length; ) {
    SCALAR.lastIndex = at;
    const end = text[at] === '"' ? stringEnd(text, at) : SCALAR.test(text) ? SCALAR.lastIndex : 0;
    if (end) yield text.slice(at, end);
    at = end || at + 1;
  }
}

const isOpening = token => token === "[" || token === "{";
const isClosing = token => token === "]" || token === "}";

/** Yield [text, kind] for a value, on one line or indented. The kind is "key", "string", "literal" or "". */
export function* layOut(source, isIndented) {
  const open = [];
  const newLine = () => `\n${"  ".repeat(open.length)}`;
  let previous = "";
  for (const token of tokens(source)) {
    if (isClosing(token)) open.pop();
    const isFirst = isOpening(previous) || previous === ",";
    if (isIndented && isFirst !== isClosing(token)) yield [newLine(), ""];
    else if (previous === "," || previous === ":") yield [" ", ""];
    if (token[0] === '"') yield [token, isFirst && open.at(-1) === "{" ? "key" : "string"];
    else yield [token, "[]{},:".includes(token) ? "" : "literal"];
    if (isOpening(token)) open.push(token);
    previous = token;
  }
}
