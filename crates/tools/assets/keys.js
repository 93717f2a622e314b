// Keys as folders, one key with its versions, and leases.

import { difference, value } from "./code.js";
import { h } from "./dom.js";
import { draft } from "./draft.js";
import { editButton } from "./edit.js";
import { bytes, decode, number, period, time } from "./format.js";
import { matches, searchField } from "./search.js";
import { here, link, reloadAll, use } from "./state.js";
import { figure, table } from "./table.js";
import { badge, bar, button, byline, card, empty, heading, icon, keyLink, loaded, notes, place, tabs } from "./widgets.js";

const PAGE_LEASES = 50;

/** @type {(params: Params) => Child} */
export function keys({ prefix = "", from = "", search, key, revision, leases: skipped }) {
  const views = tabs([["Keys", link("keys"), !skipped], ["Leases", link("keys", { leases: "0" }), Boolean(skipped)]]);
  const top = heading("Keys", "What is stored?", button("Refresh", reloadAll), views);
  if (skipped) return [top, leases(Number(skipped))];
  const create = editButton({ title: "New key", key: prefix, name: "", action: { put: "" }, since: "0" });
  return [
    top,
    place("keys", prefix),
    h(`div.browser.${key ? "chosen" : ""}`, {},
      card(search ? "Search" : "Folder", create, searchField(prefix, search),
        search ? matches(prefix, search, from, key) : loaded(use("folder", { key: prefix, from }), (found) => folder(found, prefix, from, key))),
      h("div.stack", {}, key
        ? loaded(use("key", { key }), (found) => (found.key ? details(found.key, revision) : missing(key)))
        : card("Value", null, empty("Choose a key to see its value and its versions.")))),
  ];
}

/** @type {(found: Folder, prefix: string, from: string, chosen?: string) => Child} */
function folder({ entries, next, notes: remarks }, prefix, from, chosen) {
  const rows = entries.map(({ name: { base64, text }, label, keys }) => {
    const href = keys === null ? here({ key: base64, revision: undefined }) : link("keys", { prefix: base64 });
    return h("li", {}, h("a", { href, "title": text, "aria-current": keys === null && base64 === chosen },
      icon(keys === null ? "file" : "folder"), h("span.name", {}, label), keys !== null && h("small", {}, number(keys))));
  });
  return [
    notes(remarks),
    rows.length ? h("ul.list", {}, rows) : empty("No key has this prefix.", prefix && h("a.button", { href: link("keys", { search: decode(prefix) }) }, "Search for it")),
    (from || next) && h("div.foot", {},
      from && h("a.button.quiet", { href: here({ from: undefined }) }, "First page"),
      next && h("a.button.quiet", { href: here({ from: next.base64 }) }, "Next page")),
  ];
}

/** @param {string} key */
const allChanges = (key) => h("a.button.quiet", { href: link("changes", { prefix: key, exact: "1" }) }, icon("changes"), "All changes");

/** @param {string} key */
const missing = (key) => card(h("span.name", {}, decode(key)), allChanges(key), empty("This key does not exist. Its changes show whether it was deleted."));

/** @type {(found: Key, revision?: string) => Child} */
function details({ name, value: current, createRevision, lease, versions, notes: remarks }, revision) {
  const [key, [newest]] = [name.base64, versions];
  const facts = {
    Format: badge(current.format === "text" ? current.syntax ?? "text" : current.format, "accent"),
    Size: bytes(newest.bytes),
    Changed: newest.timeMs ? time(newest.timeMs) : `revision ${newest.revision}`,
    Created: `revision ${createRevision}`,
    Lease: lease ? `${lease.id}, ${period(lease.secondsLeft)} left` : "none",
  };
  const edited = current.editable !== null && draft(current.editable, current.format === "JSON" ? current.text : undefined);
  const actions = [
    revision && revision !== newest.revision && editButton({ title: "Bring back this version", key, action: { restore: revision } }),
    edited && editButton({ title: "Edit", key, action: { put: edited.text }, draft: edited, syntax: current.syntax, since: newest.revision }),
    editButton({ title: "Delete", key, action: "delete", since: newest.revision }),
  ];
  const shown = revision ?? newest.revision;
  const rows = versions.map((version) => h("li", {}, h("a", { "href": here({ revision: version.revision }), "aria-current": version.revision === revision },
    h("b", {}, `Version ${number(version.number)}`), h("small", {}, bytes(version.bytes)), h("small", {}, time(version.timeMs)), h("small", {}, `revision ${version.revision}`))));
  return [
    card(h("span.name", {}, name.text), actions,
      h("dl.facts", {}, Object.entries(facts).map(([label, fact]) => h("div", {}, h("dt", {}, label), h("dd", {}, fact)))),
      byline(versions.find((version) => version.revision === shown)?.author),
      h("div.inset", {}, tabs([["Current value", here({ revision: undefined }), !revision], [`Change in revision ${shown}`, here({ revision: shown }), Boolean(revision)]])),
      revision ? loaded(use("difference", { key, revision }), difference) : value(current),
      notes([use("session").data?.allowsWrites === true && current.readOnly && `This value cannot be edited here, because ${current.readOnly}.`])),
    card("Versions", allChanges(key), h("ul.list.short", {}, rows), notes(remarks)),
  ];
}

/** @param {number} skipped */
const leases = (skipped) => loaded(use("leases", { skipped }), ({ count, page }) => {
  if (count === null) return card("Leases", null, empty("This user may not list the leases. Each key shows its own lease."));
  const controls = [
    page.length > 0 && h("small", {}, `${number(skipped + 1)} to ${number(skipped + page.length)} of ${number(count)}`),
    skipped > 0 && h("a.button.quiet", { href: here({ leases: String(Math.max(0, skipped - PAGE_LEASES)) }) }, "Previous"),
    skipped + PAGE_LEASES < count && h("a.button.quiet", { href: here({ leases: String(skipped + PAGE_LEASES) }) }, "Next"),
  ];
  return table("Leases", page, [
    { title: "ID", style: "name", value: (row) => row.id },
    { ...figure("Time left", (row) => row.secondsLeft, period, "s"), cell: (row) => [period(row.secondsLeft), bar((row.secondsLeft ?? 0) / (row.grantedSeconds || 1))] },
    figure("Granted", (row) => row.grantedSeconds || null, period, "s"),
    figure("Keys", (row) => row.keyCount, number),
    { title: "First keys", style: "wide", value: (row) => row.keys.map((name) => name.text).join(" "), cell: (row) => row.keys.map((name) => [keyLink(name), " "]) },
  ], { rowsMax: PAGE_LEASES, controls, none: "There are no leases." });
});
