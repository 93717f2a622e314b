// Lines over time. The legend has the values under the pointer, or else the last ones.

import { h } from "./dom.js";
import { time } from "./format.js";
import { redraw } from "./state.js";
import { card } from "./widgets.js";

const PERIOD_MS_MIN = 30_000;
/** Nothing is measured while the page is hidden, and no line is drawn across that. */
const GAP_MS_MAX = 15_000;

/** Where the pointer is, from 0 to 1. All charts follow it. @type {?number} */
let pointer = null;

/** The class that gives series or tile number `place` its color. @param {number} place */
export const color = (place) => `color-${place % 7}`;

/** @type {(title: string, times: number[], lines: {name: string, values: Figure[]}[], format: (value?: Figure) => string) => Child} */
export function chart(title, times, lines, format) {
  const end = times.at(-1) ?? Date.now();
  const period = Math.max(PERIOD_MS_MIN, end - (times[0] ?? end));
  const xs = times.map((each) => 100 * (1 - (end - each) / period));
  const top = ceiling(Math.max(0, ...lines.flatMap((line) => line.values.map(Number))));
  const wanted = 100 * (pointer ?? 1);
  const shown = xs.reduce((best, x, place) => (Math.abs(x - wanted) < Math.abs(xs[best] - wanted) ? place : best), 0);
  const paths = lines.flatMap(({ values }, number) => runs(times, values).map((run) => {
    const d = `M${run.map((place) => `${xs[place].toFixed(2)} ${(100 - (100 * Number(values[place])) / top).toFixed(2)}`).join("L")}h0`;
    return [h(`path.area.${color(number)}`, { d: `${d}V100H${xs[run[0]]}z` }), h(`path.line.${color(number)}`, { d })];
  }));
  /** @param {PointerEvent & {currentTarget: Element}} event */
  const follow = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointer = event.type === "pointerleave" ? null : (event.clientX - left) / width;
    redraw();
  };
  const isPointed = pointer !== null && times.length > 0;
  const legend = lines.map(({ name, values }, number) => h("li", {}, h(`span.dot.${color(number)}`), name, h("b", {}, format(values[shown]))));
  return card(title, h("small", {}, isPointed ? time(times[shown]) : !paths.length && "No measurements yet"),
    h("div.chart", { "aria-hidden": "true" },
      h("div.y", {}, [top, top / 2, 0].map((value) => h("span", {}, format(value)))),
      h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", onpointermove: follow, onpointerleave: follow },
        h("path.grid", { d: "M0 0H100M0 50H100M0 100H100" }), paths, isPointed && h("path.cursor", { d: `M${xs[shown]} 0V100` })),
      h("div.x", {}, [1, 0.5, 0].map((share) => h("span", {}, time(end - share * period))))),
    h("ul.legend", {}, legend));
}

/** The places of the values that are connected. @type {(times: number[], values: Figure[]) => number[][]} */
function runs(times, values) {
  /** @type {number[][]} */
  const found = [[]];
  values.forEach((value, place) => {
    if (value === null || times[place] - times[place - 1] > GAP_MS_MAX) found.push([]);
    if (value !== null) found[found.length - 1].push(place);
  });
  return found.filter((run) => run.length);
}

/** A round number above `value` whose half is round, too. @param {number} value */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value || 1));
  return unit * ([1.2, 1.6, 2, 3, 4, 6, 8, 10].find((step) => step * unit > value) ?? 12);
}
