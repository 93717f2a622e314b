// A table of a report, which can be sorted and saved as CSV.

import { h } from "./dom.js";
import { redraw } from "./state.js";
import { button, card, empty } from "./widgets.js";

/**
 * @template T
 * @typedef {{title: string, value: (row: T) => string | Figure, cell?: (row: T) => Child, style?: string, unit?: string}} Column
 */

/** How the user has left each table. @type {Map<string, {sortedBy?: number, showsAll?: boolean}>} */
const views = new Map();

/**
 * A column of numbers. The CSV has them unrounded, in `unit`.
 * @type {<T>(title: string, value: (row: T) => Figure, format: (value: Figure) => Child, unit?: string) => Column<T>}
 */
export const figure = (title, value, format, unit) => ({ title, value, cell: (row) => format(value(row)), style: "number", unit });

/**
 * @template T
 * @param {string} title
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {{none?: string, rowsMax?: number, controls?: Child}} [options]
 * @returns {Child}
 */
export function table(title, rows, columns, { none = "Nothing here.", rowsMax = 10, controls } = {}) {
  if (!rows.length) return card(title, controls, empty(none));
  const { sortedBy, showsAll } = views.get(title) ?? {};
  /** @param {{sortedBy?: number, showsAll?: boolean}} change */
  const set = (change) => () => {
    views.set(title, { sortedBy, showsAll, ...change });
    redraw();
  };
  const order = columns[sortedBy ?? -1]?.value;
  const sorted = order ? [...rows].sort((one, other) => Number(order(other)) - Number(order(one))) : rows;
  const head = columns.map(({ title, style = "" }, place) =>
    h(`th.${style}`, { "scope": "col", "aria-sort": place === sortedBy && "descending" },
      style === "number" ? h("button", { type: "button", onclick: set({ sortedBy: place === sortedBy ? undefined : place }) }, title) : title));
  const body = sorted.slice(0, showsAll ? Infinity : rowsMax).map((row) =>
    h("tr", {}, columns.map(({ title, value, cell, style = "" }) => h(`td.${style}`, { "data-title": title }, cell ? cell(row) : String(value(row) ?? "–")))));
  return card(title, [controls, button("CSV", () => save(title, sorted, columns), "quiet")],
    h("div.scroll", {}, h("table", { "aria-label": title }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body))),
    rows.length > rowsMax && h("div.foot", {}, button(showsAll ? "Show fewer" : `Show all ${rows.length}`, set({ showsAll: !showsAll }), "quiet")));
}

/** @type {<T>(title: string, rows: T[], columns: Column<T>[]) => void} */
function save(title, rows, columns) {
  // A spreadsheet runs a cell that begins like a formula. Where it splits at semicolons, a cell also begins after one.
  /** @param {string | Figure} value */
  const cell = (value) => `"${String(value ?? "").replace(/(^|;)(?=[ "]*[=+\-@\t\r])/g, "$1'").replaceAll('"', '""')}"`;
  const lines = [columns.map(({ title, unit }) => (unit ? `${title} (${unit})` : title)), ...rows.map((row) => columns.map(({ value }) => value(row)))];
  const href = URL.createObjectURL(new Blob(["\ufeff", ...lines.map((line) => `${line.map(cell).join(",")}\r\n`)], { type: "text/csv" }));
  h("a", { href, download: `${title.toLowerCase().replace(/\W+/g, "-")}.csv` }).dispatchEvent(new MouseEvent("click"));
  URL.revokeObjectURL(href);
}
