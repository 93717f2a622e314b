// Values and differences.

import { h } from "./dom.js";
import { command, empty, icon, notes } from "./widgets.js";

/** Longer values are one text node, which is cheap to update. */
const COLORED_LINES_MAX = 1000;

/** Marks the name of a field. @param {string} line */
function colored(line) {
  const [name = ""] = /^ *"?[\w./-]{1,100}"?:(?= |$)/.exec(line) ?? [];
  return [h("span.field", {}, name), `${line.slice(name.length)}\n`];
}

/** @type {(label: string, content: Child) => Child} */
const block = (label, content) => h("pre.code", { "tabindex": "0", "role": "group", "aria-label": label }, content);

/** @param {Value} shown */
export function value({ format, text, isCut }) {
  if (format === "withheld") return empty(icon("lock"), text);
  if (!text) return empty("The value is empty.");
  const lines = text.replace(/\n$/, "").split("\n");
  return [block("Value", h("span.row", {}, lines.length > COLORED_LINES_MAX ? text : lines.map(colored))), notes([isCut && "The value is long: this is its beginning."])];
}

/** @param {Difference} shown */
export function difference({ lines, note, undo }) {
  const rows = lines.map((line) => h({ "+": "ins.row", "-": "del.row" }[line[0]] ?? "span.row", {}, h("span.sign", {}, line[0]), colored(line.slice(1))));
  return [rows.length ? [block("Difference", rows), notes([note])] : empty(note), undo && h("div.foot", {}, command(undo))];
}
