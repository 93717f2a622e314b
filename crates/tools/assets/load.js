// Who causes the load?

import { chart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, counted, decode, duration, number, percent, period, time } from "./format.js";
import { LIVE_MS, here, use } from "./state.js";
import { figure, table } from "./table.js";
import { badge, bar, caller, heading, loaded, notes, place, tabs, tiles } from "./widgets.js";

const MINUTES = ["1", "5", "15"];
const WINDOW_MS = 10_000;

/** @type {(params: Params) => Child} */
export function load({ minutes: given = "", client, user, method, prefix }) {
  const [minutes, filters] = [MINUTES.includes(given) ? given : MINUTES[0], { client, user, method }];
  // Rows do not move under the pointer.
  const isPaused = () => document.querySelector("td a:is(:hover, :focus-visible)") !== null;
  const report = use("load", { seconds: 60 * Number(minutes), ...filters, prefix }, { everyMs: LIVE_MS, isPaused });
  const chips = Object.entries(filters).map(([name, value]) =>
    value !== undefined && h("a.button.chip", { href: here({ [name]: undefined }), title: "Remove this filter" }, `${name} `, h("b.name", {}, decode(value) || "(none)"), "×"));
  return [
    heading("Load", "Who causes the load?", chips, tabs(MINUTES.map((each) => [`${each} min`, here({ minutes: each }), each === minutes]))),
    place("load", prefix ?? "", { minutes, ...filters }),
    loaded(report, (found) => measured(found, report.loadedMs)),
  ];
}

/** @type {(report: Load, now: number) => Child} */
function measured({ total, seconds, rates, clients, users, methods, prefixes, watchers, slow, notes: missing }, now) {
  const times = rates.map((_, place) => now - (rates.length - 1 - place) * WINDOW_MS);
  return [
    notes([...missing, total.isEstimate && "Figures with ~ are estimated from a sample."]),
    h("div.pair", {},
      tiles(
        ["Calls per second", number(total.requestsPerSecond), `${counted(total.requests, "call")} in ${period(seconds)}`],
        ["Errors", number(total.errors), total.requests > 0 && `${percent(total.errors / total.requests)} of the calls`],
        ["Received", `${bytes(total.receivedBytesPerSecond)}/s`, "in requests"],
        ["Sent", `${bytes(total.sentBytesPerSecond)}/s`, "in responses, without watch events"]),
      chart("Calls per second", times, [{ name: "Mean of 10 s:", values: rates }], number),
      calls("Clients", "Client", clients, total), calls("Prefixes", "Prefix", prefixes, total),
      calls("Users", "User", users, total), calls("Methods", "Method", methods, total)),
    table("Watchers of all keys, now", watchers, [
      { title: "Client", style: "wide.name", value: (row) => row.client ?? "(other)" },
      figure("Watchers", (row) => row.watchers, number),
      figure("Streams", (row) => row.streams, number),
      figure("Stalled", (row) => row.stalled, (count) => (count ? badge(number(count), "warning") : "0")),
      figure("Queued", (row) => row.queuedBytes, bytes, "bytes"),
    ], { rowsMax: 5, none: "No client is watching." }),
    table("Last slow calls of all clients", slow, [
      { title: "Time", value: (row) => new Date(row.timeMs).toISOString(), cell: (row) => time(row.timeMs) },
      figure("Took", (row) => row.tookMs, duration, "ms"),
      { title: "Member", value: (row) => row.member },
      { title: "Caller", value: caller },
      { title: "Method", value: (row) => row.method },
      { title: "Request", style: "wrapped.name", value: (row) => row.text },
    ], { rowsMax: 5, none: "No call has taken longer than --warning-unary-request-duration." }),
  ];
}

/** @type {(title: string, kind: string, rows: LoadRow[], total: LoadRow) => Child} */
function calls(title, kind, rows, total) {
  /** @param {LoadRow} row */
  const text = ({ name }) => (name ? name.text || "(none)" : "(other)");
  /** @param {LoadRow} row */
  const cell = (row) => [
    row.name?.text ? h("a.name", { href: here({ [kind.toLowerCase()]: row.name.base64 }), title: text(row) }, text(row)) : text(row),
    bar(row.requestsPerSecond / total.requestsPerSecond, "under"),
  ];
  return table(title, rows, [
    { title: kind, style: "wide", value: text, cell },
    { title: "Calls/s", style: "number", value: (row) => row.requestsPerSecond, cell: (row) => (row.isEstimate ? "~" : "") + number(row.requestsPerSecond) },
    figure("Bytes/s", (row) => row.receivedBytesPerSecond + row.sentBytesPerSecond, bytes),
    figure("Errors", (row) => row.errors, (count) => (count ? badge(number(count), "warning") : "0")),
    figure("Mean", (row) => row.meanMs || null, duration, "ms"),
  ], { rowsMax: 5, none: "No calls in this period." });
}
