// What fills the database?

import { color } from "./chart.js";
import { h } from "./dom.js";
import { bytes, counted, number, percent, segments, time } from "./format.js";
import { link, use } from "./state.js";
import { figure, table } from "./table.js";
import { squarify } from "./treemap.js";
import { bar, button, card, empty, heading, loaded, notes, place, tiles } from "./widgets.js";

/** @typedef {import("./treemap.js").Box} Box */

const MAP_HEIGHT = 380;
/** The line with the name of a tile that has tiles inside, and the margin around them. */
const [CAPTION, MARGIN] = [26, 3];
/** A smaller tile cannot be pointed at. The table has its row. */
const LINK_SIDE_MIN = 26;

/** @param {SpaceRow} row */
const size = (row) => row.liveBytes + row.oldBytes;

/** @param {SpaceRow} row */
const label = ({ name, kind }) => (kind === "other" ? "(other)" : (segments(name.base64).at(-1)?.text ?? "") + (kind === "longKey" ? "…" : ""));

/** @param {SpaceRow} row */
function address({ name: { base64 }, kind }) {
  if (kind === "key") return link("keys", { prefix: segments(base64).at(-2)?.base64, key: base64 });
  return link(kind === "prefix" ? "space" : "keys", { prefix: base64 });
}

/** @type {(params: Params) => Child} */
export function space({ prefix = "" }) {
  const report = use("space", { key: prefix }, { isKept: true });
  const read = report.isLoading && use("progress", {}, { everyMs: 400 }).data?.keysRead;
  const progress = `Measuring…${read ? ` ${counted(read, "key")}` : ""}`;
  const origin = report.data && `Measured at ${time(report.loadedMs)} on ${report.data.member}`;
  return [
    heading("Space", "What fills the database?", h("small", {}, report.data && report.isLoading ? progress : origin), button("Measure again", report.reload)),
    place("space", prefix),
    loaded(report, (found) => (size(found.total) + found.leaseBytes ? measured(found) : h("div.card", {}, empty("No key has this prefix, now or in the history."))), progress),
  ];
}

/** @param {Space} report */
function measured({ total, largest, mostRewritten, isPartial, revision, leases, leaseBytes, authBytes, limited }) {
  // A prefix with nearly everything, such as /registry/, says nothing: its parts take its place.
  /** @param {SpaceRow} row */
  const hasParts = (row) => row.children.filter((child) => child.kind === "prefix").length > 1;
  const rows = total.children.flatMap((row) => (hasParts(row) && size(row) > 0.8 * size(total) ? row.children : row));
  rows.sort((one, other) => size(other) - size(one));
  /** @param {SpaceRow} row */
  const text = (row) => row.name.text + ({ other: " (other)", longKey: "…" }[String(row.kind)] ?? "");
  /** @type {import("./table.js").Column<SpaceRow>} */
  const name = { title: "Key", style: "wide", value: text, cell: (row) => h("a.name", { href: address(row), title: text(row) }, text(row)) };
  /** @type {import("./table.js").Column<SpaceRow>[]} */
  const [live, revisions, old] = [
    figure("Current", (row) => row.liveBytes, bytes, "bytes"),
    figure("Old revisions", (row) => row.oldRevisions, number),
    figure("History", (row) => row.oldBytes, bytes, "bytes"),
  ];
  return [
    notes([isPartial && "A compaction was running, so some records are not counted.",
      leaseBytes + authBytes > 0 && `The quota also counts ${bytes(leaseBytes)} for ${counted(leases, "lease")}, and ${bytes(authBytes)} for users and roles.`]),
    tiles(
      ["Total", bytes(size(total)), `at revision ${revision}`],
      ["Keys", number(total.keys), total.keys > 0 && `${bytes(total.liveBytes / total.keys)} each`],
      ["Current values", bytes(total.liveBytes), `${percent(total.liveBytes / size(total))} of the total`],
      ["History", bytes(total.oldBytes), `${counted(total.oldRevisions, "old revision")}, until a compaction`]),
    card("Map", h("small", {}, "Area is size; the hatched part is history"), map(rows, limited)),
    limited.length > 0 && limits(limited),
    table("Prefixes", rows, [
      { ...name, title: "Prefix", cell: (row) => [h(`span.dot.${color(rows.indexOf(row))}`), name.cell?.(row)] },
      figure("Total", size, bytes, "bytes"),
      figure("Share", (row) => size(row) / size(total), (share) => [percent(share), bar(share ?? 0)]),
      figure("Keys", (row) => row.keys, number), live, revisions, old,
    ]),
    h("div.pair", {},
      table("Largest keys", largest, [name, live], { rowsMax: 5, none: "All keys here are deleted." }),
      table("Most rewritten keys", mostRewritten, [name, revisions, old], { rowsMax: 5, none: "No key has old revisions." })),
  ];
}

/** @param {Limited[]} limited */
function limits(limited) {
  /** @type {(used: number, limit: Figure) => Figure} */
  const share = (used, limit) => (limit === null ? null : used / Math.max(limit, 1));
  /** @param {Figure} part */
  const gauge = (part) => part !== null && [percent(part), bar(Math.min(part, 1))];
  /** @type {import("./table.js").Column<Limited>[]} */
  const columns = [
    { title: "Prefix", style: "wide", value: (row) => row.name.text, cell: (row) => h("a.name", { href: link("space", { prefix: row.name.base64 }), title: row.name.text }, row.name.text) },
    { title: "State", value: (row) => row.state },
    figure("Total", (row) => row.bytes, bytes, "bytes"),
    figure("Of its limit", (row) => share(row.bytes, row.bytesLimit), gauge),
    figure("Keys", (row) => row.keys, number),
    figure("Of their limit", (row) => share(row.keys, row.keysLimit), gauge),
    figure("Refused here", (row) => row.refusals, number),
  ];
  return table("Limits", limited, columns, { rowsMax: 10 });
}

/** @type {(rows: SpaceRow[], limited: Limited[]) => Child} */
function map(rows, limited) {
  const states = new Map(limited.filter((row) => row.state !== "ok").map((row) => [row.name.base64, ` (${row.state})`]));
  const whole = { x: 0, y: 0, width: Math.max(200, (document.querySelector("main > .stack")?.clientWidth ?? 1000) - 28), height: MAP_HEIGHT };
  /** @type {(row: SpaceRow, box: Box, classes: string) => Child} */
  const tile = (row, { x, y, width, height }, classes) => {
    const style = `left: ${(100 * x) / whole.width}%; width: ${(100 * width) / whole.width}%; top: ${y}px; height: ${height}px; --old: ${(100 * row.oldBytes) / size(row)}%`;
    const title = `${row.name.text}${row.kind === "other" ? " (other)" : ""}\n${bytes(size(row))}: ${counted(row.keys, "key")}, ${bytes(row.oldBytes)} of history`;
    if (Math.min(width, height) < LINK_SIDE_MIN) return h(`span.${classes}`, { style, title });
    const caption = width > 56 && [h("b", {}, label(row) + ((row.kind === "prefix" && states.get(row.name.base64)) || "")), (height > 44 || classes.includes("group")) && h("span", {}, bytes(size(row)))];
    // The keyboard reaches inner tiles by opening the outer one.
    return h(`a.${classes}`, { style, title, href: address(row), tabindex: classes.includes("inner") && "-1" }, caption);
  };
  const drawn = squarify(rows.map(size), whole).map((box, number) => {
    const [row, classes] = [rows[number], rows[number].kind === "other" ? "tile" : `tile.${color(number)}`];
    const children = [...row.children].sort((one, other) => size(other) - size(one));
    if (box.width < 120 || box.height < 90 || !children.some((child) => child.kind !== "other" && size(child) > size(row) / 20)) return tile(row, box, classes);
    const inside = { x: box.x + MARGIN, y: box.y + CAPTION, width: box.width - 2 * MARGIN, height: box.height - CAPTION - MARGIN };
    return [tile(row, box, `${classes}.group`), squarify(children.map(size), inside).map((part, place) => tile(children[place], part, `${classes}.inner`))];
  });
  return h("div.map", { style: `height: ${MAP_HEIGHT}px` }, drawn);
}
