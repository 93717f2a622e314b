// Which member is slow?

import { chart, color } from "./chart.js";
import { h } from "./dom.js";
import { bytes, duration, number, percent } from "./format.js";
import { LIVE_MS, link, use } from "./state.js";
import { figure, table } from "./table.js";
import { badge, bar, card, command, heading, icon, loaded, notes } from "./widgets.js";

/** Commands whose report is a screen. @type {Params} */
const SCREENS = { du: "space", top: "load" };

export const useCluster = () => use("cluster", {}, { everyMs: LIVE_MS });

/** @param {Health} health */
export const tone = (health) => health.findings[0]?.severity ?? "healthy";

/** @returns {Child} */
export const cluster = () => [
  heading("Cluster", "Is every member up, and fast enough?"),
  loaded(useCluster(), ({ health, charts }) => [
    summary(health),
    h("div.slot", {}, health.findings.length > 0 && card("Findings", null, h("ul.findings", {}, health.findings.map(finding)))),
    h("div.slot", {}, health.sides.length > 0 && table("Sides", health.sides, [
      { title: "Side", value: (row) => (row.isShown ? "this console" : "other") },
      { title: "Members", value: (row) => row.members.join(", ") },
      { title: "Leader", value: (row) => (row.hasLeader ? "yes" : "no") },
      { title: "Revision", value: (row) => row.revision },
      { title: "Endpoints", style: "wrapped.name", value: (row) => row.endpoints.join(", ") },
    ])),
    h("div.stack", {}, [...new Set(health.members.map((member) => member.zone))].sort().map((zone) => members(health, zone))),
    notes(health.notes),
    lines(health, charts),
  ], "Asking the members…"),
];

/** @param {Health} health */
function summary(health) {
  const rates = health.members.flatMap((member) => member.requestsPerSecond ?? []);
  const [current] = health.members.filter((member) => member.keys !== null).sort((one, other) => Number(one.lag) - Number(other.lag));
  const facts = {
    "Calls per second": number(rates.length ? rates.reduce((sum, rate) => sum + rate) : null),
    "Keys": number(current?.keys),
    "Revision": health.revision ?? "–",
  };
  return h(`div.card.summary.${tone(health)}`, {}, icon(tone(health)),
    h("div", {}, h("h2", { "aria-live": "polite" }, health.summary), h("p", {}, health.cluster && `Cluster ${health.cluster}`, !health.findings.length && " · no findings"),
      h("p", {}, health.backup.summary)),
    h("dl", {}, Object.entries(facts).map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, h("b", {}, value))))));
}

/** @param {Finding} found */
function finding({ severity, members, text, remedy, command: line, runbook }) {
  const screen = SCREENS[line?.split(" ")[2] ?? ""];
  return h("li", {}, badge(severity, severity),
    h("div", {}, h("b", {}, members.length > 0 && `${members.join(", ")}: `, text), h("p", {}, remedy), !screen && command(line),
      runbook && h("p", {}, "Runbook: ", h("code", {}, runbook))),
    screen && h("a.button", { href: link(screen) }, `Show the ${screen}`));
}

/** The members of one zone. @type {(health: Health, zone: ?string) => Child} */
function members({ members, findings }, zone) {
  /** @type {(rule: string, member: Member) => string} */
  const severity = (rule, { name }) => findings.find((found) => found.rule === rule && found.members.includes(name))?.severity ?? "";
  /** @type {(rule: string, column: import("./table.js").Column<Member>) => import("./table.js").Column<Member>} */
  const marked = (rule, column) => ({ ...column, cell: (row) => h(`span.${severity(rule, row) && "badge"}.${severity(rule, row)}`, {}, column.cell?.(row)) });
  /** @param {Member} member */
  const share = ({ usedBytes, quotaBytes }) => (usedBytes === null || quotaBytes === null ? null : usedBytes / quotaBytes);
  /** Of a member with a limit, what that counts. @param {Member} member */
  const memory = (member) => member.memoryUsedBytes ?? member.memoryBytes;
  const seconds = Math.round(Math.max(0, ...members.map((member) => member.periodSeconds ?? 0)));
  const hasPriorities = members.some((member) => (member.leaderPriority ?? 1) !== 1);
  const rows = members.filter((member) => member.zone === zone);
  const others = rows.length < members.length ? "Members without a zone" : "Members";
  return table(zone === null ? others : `Zone ${zone}`, rows, [
    {
      title: "Member",
      value: (row) => row.name,
      cell: (row) => h("div.member", { title: `ID ${row.id}` }, h(`span.dot.${color(members.indexOf(row))}`), h("b", {}, row.name), h("small", {}, row.endpoint)),
    },
    {
      title: "Role",
      value: (row) => [row.role, row.duty ?? [], row.conditions].flat().join(", "),
      cell: (row) => h("div.badges", {},
        badge(row.role, { "down": "critical", "leaderless": "critical", "other side": "critical", "leader": "accent" }[row.role]),
        row.duty && badge(row.duty),
        row.conditions.map((condition) => badge(condition, condition === "slow" ? "warning" : "critical")),
        hasPriorities && row.leaderPriority !== null && badge(`priority ${row.leaderPriority}`)),
    },
    { title: "Software", value: (row) => row.software },
    marked("lag", figure("Lag", (row) => row.lag, number, "entries")),
    marked("slow-disk", figure("Fsync p99", (row) => row.fsyncP99Ms, duration, "ms")),
    marked("slow-commit", figure("Commit p99", (row) => row.commitP99Ms, duration, "ms")),
    marked("slow-network", figure("Round trip", (row) => row.roundTripMs, duration, "ms")),
    marked("memory", {
      ...figure("Memory", memory, bytes, "bytes"),
      cell: (row) => [bytes(memory(row)), row.memoryLimitBytes !== null && ` of ${bytes(row.memoryLimitBytes)}`],
    }),
    { title: "Quota used", style: "number", value: share, cell: (row) => [percent(share(row)), share(row) !== null && bar(share(row) ?? 0, severity("quota", row))] },
  ], { controls: h("small", {}, seconds > 0 && `p99 of the last ${seconds} s; round trips of up to a minute`) });
}

/** @type {(health: Health, charts: Charts) => Child} */
function lines({ members }, charts) {
  /** @param {Figure[][]} all */
  const named = (all) => all.map((values, place) => ({ name: members[place].name, values }));
  return h("div.pair", {},
    chart("Calls per second", charts.timesMs, named(charts.requestsPerSecond), number),
    chart("Log fsync, p99 over 10 s", charts.timesMs, named(charts.fsyncP99Ms), duration),
    chart("Database commit, p99 over 10 s", charts.timesMs, named(charts.commitP99Ms), duration),
    chart("Size that the quota counts", charts.timesMs, named(charts.usedBytes), bytes));
}
