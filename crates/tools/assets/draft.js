// A value as the editor shows it, and the way back. A text that the user leaves alone gives the same bytes again.

const BOM = "\ufeff";

/** @typedef {{text: string, stored: (text: string) => string, notes: (string | false)[]}} Draft */

/** `indented` is the value as the viewer shows it, if it is JSON. @type {(value: string, indented?: string) => Draft} */
export function draft(value, indented = "") {
  const [start, newline] = [value.startsWith(BOM) ? BOM : "", value.includes("\r\n") ? "\r\n" : "\n"];
  const plain = value.slice(start.length).replaceAll("\r\n", "\n");
  const end = plain.slice(plain.trimEnd().length);
  // JSON with any other spacing could not be put back as it was, and is edited as it is.
  const gap = indented.includes("\n") ? ["", " "].find((each) => oneLine(indented, each) + end === plain) : undefined;
  return {
    text: gap === undefined ? plain : indented,
    stored: (text) => start + (gap !== undefined && isJson(text) ? oneLine(text, gap) + end : text).replaceAll("\n", newline),
    notes: [
      gap !== undefined && "Indented for editing. Valid JSON is stored on one line again; anything else as it is shown.",
      newline !== "\n" && "Lines keep their CRLF endings.",
      start && "The byte order mark is kept.",
    ],
  };
}

/**
 * Leaves no white space between tokens but `gap` after commas and colons. Parsing and printing would round numbers.
 * @type {(json: string, gap: string) => string}
 */
const oneLine = (json, gap) => json.replace(/("(?:[^"\\]|\\[^])*")|([,:])|\s+/g, (_, string, mark) => string ?? (mark ? mark + gap : ""));

/** @param {string} text */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}
