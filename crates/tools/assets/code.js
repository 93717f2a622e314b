// Values and differences.

import { h } from "./dom.js";
import { highlight, highlightText } from "./highlight.js";
import { command, empty, icon, notes } from "./widgets.js";

/** @type {(label: string, content: Child) => Child} */
const block = (label, content) => h("pre.code", { "tabindex": "0", "role": "group", "aria-label": label }, content);

/** @param {Value} shown */
export function value({ format, text, isCut, syntax }) {
  if (format === "withheld") return empty(icon("lock"), text);
  if (!text) return empty("The value is empty.");
  return [block("Value", h("span.row", {}, highlightText(text.replace(/\n$/, ""), syntax))), notes([isCut && "The value is long: this is its beginning."])];
}

/** @param {Difference} shown */
export function difference({ lines, note, undo }) {
  // A difference has only parts of a value, so the look of its fields decides.
  const texts = lines.map((line) => line.slice(1));
  const field = texts.find((text) => /^[ -]*"?\w[\w./-]{0,100}"?:(?: |$)/.test(text));
  const colored = highlight(texts, field === undefined ? null : /^ *"/.test(field) ? "JSON" : "YAML");
  const rows = lines.map((line, place) => h({ "+": "ins.row", "-": "del.row" }[line[0]] ?? "span.row", {}, h("span.sign", {}, line[0]), colored[place], "\n"));
  return [rows.length ? [block("Difference", rows), notes([note])] : empty(note), undo && h("div.foot", {}, command(undo))];
}
