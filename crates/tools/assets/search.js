// The search for keys by a part of their name.

import { h } from "./dom.js";
import { counted, number } from "./format.js";
import { here, link, use } from "./state.js";
import { icon, loaded, notes } from "./widgets.js";

/** The page continues a search by itself until it has made this many calls, or found this many keys. */
const [CALLS_MAX, ENOUGH_KEYS] = [10, 200];

/** @type {(prefix: string, part?: string) => Child} */
export function searchField(prefix, part = "") {
  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = link("keys", { prefix: prefix || undefined, search: String(new FormData(event.currentTarget).get("part")) || undefined });
  };
  const label = prefix ? "Search names under this prefix" : "Search all names";
  return h("form.inset", { "role": "search", "aria-label": "Names", "data-key": `${prefix} ${part}`, onsubmit },
    h("input", { "type": "search", "name": "part", "value": part, "aria-label": label, "placeholder": label, "autocomplete": "off", "spellcheck": "false" }));
}

/** @type {(prefix: string, part: string, from: string, chosen?: string) => Child} */
export function matches(prefix, part, from, chosen) {
  /** @type {Matches[]} */
  const pages = [];
  let last = use("search", { key: prefix, part, from });
  while (last.data) {
    pages.push(last.data);
    if (!last.data.next || last.error || pages.length === CALLS_MAX || pages.flatMap((page) => page.keys).length >= ENOUGH_KEYS) break;
    last = use("search", { key: prefix, part, from: last.data.next.base64 });
  }
  const rows = pages.flatMap((page) => page.keys).map(({ base64, text }) =>
    h("li", {}, h("a", { "href": here({ key: base64, revision: undefined }), "aria-current": base64 === chosen }, icon("file"), h("span.name", {}, text))));
  const count = `Found ${number(rows.length)} in ${counted(pages.reduce((sum, page) => sum + page.searched, 0), from ? "further key" : "key")}.`;
  return [
    notes([...new Set(pages.flatMap((page) => page.notes))]),
    h("div.slot", {}, rows.length > 0 && h("ul.list.whole", {}, rows)),
    loaded(last, ({ next }) => h("div.foot", {},
      h("p.extent", { role: "status" }, `${count} ${next ? "More keys remain to be searched." : "The search has reached the end."}`),
      from && h("a.button.quiet", { href: here({ from: undefined }) }, "First page"),
      next && h("a.button.quiet", { href: here({ from: next.base64 }) }, "Continue the search"),
      h("a.button.quiet", { href: link("changes", { prefix: prefix || undefined, only: "deletions" }) }, "Deleted keys"),
      prefix && h("a.button.quiet", { href: link("keys", { search: part }) }, "Search all keys")), `Searching… ${pages.length ? count : ""}`),
  ];
}
