// What has changed?

import { difference } from "./code.js";
import { h } from "./dom.js";
import { editButton } from "./edit.js";
import { counted, decode, number, time } from "./format.js";
import { LIVE_MS, call, here, link, route, use } from "./state.js";
import { table } from "./table.js";
import { badge, byline, caller, card, command, empty, heading, keyLink, loaded, notes, place, tabs } from "./widgets.js";

const PAGE_REVISIONS = 50;
/** @type {Params} */
const TONES = { created: "healthy", updated: "accent", deleted: "critical" };

/** @type {(params: Params) => Child} */
export function changes({ prefix = "", exact, only, until, key, revision, all }) {
  const query = { key: prefix, isPrefix: !exact, onlyDeletions: only === "deletions", until, limit: PAGE_REVISIONS };
  /** Searches only the new revisions. @type {(old: Page, signal: AbortSignal) => Promise<Page>} */
  const update = async (old, signal) => {
    const page = await call("history", { ...query, after: old.until }, signal);
    if (page.older || page.compacted) return page;
    const all = [...page.changes, ...old.changes];
    const until = BigInt(page.until) > BigInt(old.until) ? page.until : old.until;
    return { ...old, until, changes: all.slice(0, PAGE_REVISIONS), older: all[PAGE_REVISIONS]?.revision ?? old.older };
  };
  const isLive = !until && !revision;
  // Rows do not move under the pointer.
  const isPaused = () => !isLive || document.querySelector(".list:hover, .list :focus-visible") !== null;
  const history = use("history", query, { everyMs: LIVE_MS, isPaused, update });
  const destructive = use("destructive", {}, { everyMs: 2 * LIVE_MS });
  const calls = destructive.data?.calls ?? [];
  /** @param {string} [only] */
  const newest = (only) => link("changes", { prefix, exact, only });
  const kinds = tabs([["All changes", newest(), !only], ["Deletions", newest("deletions"), only === "deletions"]]);
  const state = isLive ? badge("live", "healthy") : h("a.button", { href: newest(only) }, "Follow live");
  const whole = all && revision ? use("history", { ...query, until: revision, limit: 1, hasAllKeys: true }).data : undefined;
  const chosen = (whole ?? history.data)?.changes.find((change) => change.revision === revision);
  const own = !prefix && history.error === "this user lacks the permission" ? use("prefixes").data : undefined;
  const list = own?.length
    ? empty("This user may read these prefixes:", own.map(({ base64, text }) => h("a.button", { href: here({ prefix: base64 }) }, text)))
    : loaded(history, (page) => revisions(page, revision), "Searching the history…");
  return [
    heading("Changes", "What has changed, when, and by whom?", kinds),
    place("changes", prefix, { only }),
    h("div.slot", {}, !prefix && loaded(destructive, (found) => [administration(found), notes(found.notes)])),
    h(`div.pair.top.${revision ? "chosen" : ""}`, {},
      card("Revisions", state, list),
      details(revision, key ?? chosen?.keys[0]?.key.base64, chosen, calls.find((each) => each.revision === revision))),
  ];
}

/** @param {Destructive} found */
function administration({ calls, answered, notes: missing }) {
  const none = answered ? `None since the members ${missing.length ? "that answered " : ""}started.` : "Unknown: no member could be asked.";
  // Compactions are routine, and would fill the few rows that are shown.
  const rows = [...calls].sort((one, other) => Number(one.method === "Compact") - Number(other.method === "Compact"));
  /** @param {Call} row */
  const action = ({ deleted, revision, method }) =>
    (deleted && revision ? h("a.badge.critical", { href: link("changes", { until: revision, revision }) }, `deleted ${counted(deleted, "key")}`) : badge(method));
  return table("Large deletions and administration", rows, [
    { title: "Time", value: (row) => new Date(row.timeMs).toISOString(), cell: (row) => time(row.timeMs) },
    { title: "Action", value: (row) => (row.deleted ? `deleted ${row.deleted} keys` : row.method), cell: action },
    { title: "Request", style: "wrapped.name", value: (row) => row.text, cell: (row) => (row.method === "Txn" ? h("span", { title: row.text }, "a transaction") : row.text) },
    { title: "Caller", value: caller },
    { title: "Member", value: (row) => row.member },
  ], { rowsMax: 3, none });
}

/** @type {(page: Page, chosen?: string) => Child} */
function revisions({ changes, older, compacted, notes: missing }, chosen) {
  const rows = changes.map(({ revision, timeMs, put, deleted, keys: [first] }) => {
    const action = put + deleted === 1 ? first.action : [put && `${number(put)} put`, deleted && `${number(deleted)} deleted`].filter(Boolean).join(", ");
    return h("li", {}, h("a", { "href": here({ revision, key: first.key.base64, all: undefined }), "aria-current": revision === chosen, "title": first.key.text },
      h("small", {}, time(timeMs)), badge(action, TONES[deleted ? "deleted" : first.action]), h("span.name", {}, first.key.text), h("small", {}, revision)));
  });
  return [
    rows.length ? h("ul.list.revisions", {}, rows) : empty(older ? `No such change after revision ${older}.` : "No such change in the history."),
    notes([...missing, !older && compacted && `The history before revision ${compacted} is compacted.`]),
    older && h("div.foot", {}, h("a.button.quiet", { href: here({ until: older, revision: undefined, key: undefined }) }, "Older changes")),
  ];
}

/** @type {(revision?: string, key?: string, change?: Change, made?: Call) => Child} */
function details(revision, key, change, made) {
  if (!revision || !key) return card("Difference", null, empty("Choose a revision to see what it has changed."));
  const keys = change && change.keys.length > 1 ? change.keys : [];
  const more = change ? change.put + change.deleted - change.keys.length : 0;
  const hasEarlier = change?.keys.some((each) => each.key.base64 === key && each.action !== "created");
  const restore = hasEarlier && editButton({ title: "Bring back the version before", key, action: { restore: String(BigInt(revision) - 1n) } });
  return card(`Revision ${revision}`, [h("small", {}, change?.timeMs ? time(change.timeMs) : null), restore],
    change && (change.author || !made) && byline(change.author),
    made && h("div.inset", {}, h("p", {}, h("b", {}, caller(made)), ` deleted ${counted(made.deleted ?? 0, "key")}.`, made.undo && " To bring them back:"), command(made.undo)),
    keys.length > 0 && h("ul.list.whole", {}, keys.map((each) =>
      h("li", {}, h("a", { "href": here({ key: each.key.base64 }), "aria-current": each.key.base64 === key }, badge(each.action, TONES[each.action]), h("span.name", {}, each.key.text))))),
    more > 0 && h("p.inset", {}, `And ${number(more)} more. `, !route().params.all && h("a.button.quiet", { href: here({ all: "1" }) }, "Show them")),
    h("p.inset", {}, keyLink({ text: decode(key), base64: key })),
    loaded(use("difference", { key, revision }), difference));
}
