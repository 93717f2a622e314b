// The parts that all screens are made of.

import { h } from "./dom.js";
import { encode, segments } from "./format.js";
import { connection, link, redraw } from "./state.js";

const ICONS = {
  cluster: "M12 3a2.5 2.5 0 1 0 .01 0M5 16a2.5 2.5 0 1 0 .01 0M19 16a2.5 2.5 0 1 0 .01 0M10.7 8l-4.4 8M13.3 8l4.4 8M8 18.5h8",
  space: "M3 4h18v16H3zM13 4v16M13 13h8M17 13v7",
  load: "M3 13h4l3-8 4 14 3-6h4",
  changes: "M4 12a8 8 0 1 0 2.5-5.8L4 8.5M4 4v4.5h4.5M12 8v4l3 2",
  keys: "M8 11a4.5 4.5 0 1 0 .01 0M11.3 12.2L20 3.5M16.5 7l3 3",
  folder: "M3 6h6l2 2h10v11H3z",
  file: "M6 3h8l4 4v14H6zM14 3v4h4",
  healthy: "M12 3a9 9 0 1 0 .01 0M8 12l3 3 5-6",
  warning: "M12 4l9 16H3zM12 10v4M12 17v.1",
  critical: "M8.5 3h7L21 8.5v7L15.5 21h-7L3 15.5v-7zM12 8v5M12 16v.1",
  lock: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
};

/** @param {string} name */
export const icon = (name) => h("svg.icon", { "viewBox": "0 0 24 24", "aria-hidden": "true" }, h("path", { d: Reflect.get(ICONS, name) }));

/** @type {(title: string, question: string, ...controls: Child[]) => Child} */
export const heading = (title, question, ...controls) =>
  h("div.heading", {}, h("div", {}, h("h1", { tabindex: "-1" }, title), h("p", {}, question)), h("div.controls", {}, controls));

/** @type {(title: Child, controls: Child, ...content: Child[]) => Child} */
export const card = (title, controls, ...content) => h("section.card", {}, h("div.title", {}, h("h2", {}, title), h("div.controls", {}, controls)), content);

/** Each is a label, a value and a remark. @param {...Child[]} figures */
export const tiles = (...figures) =>
  h("dl.tiles", {}, figures.map(([label, value, remark]) => h("div.card", {}, h("dt", {}, label), h("dd", {}, h("b", {}, value), h("small", {}, remark)))));

/** @type {(text: string, tone?: string) => Child} */
export const badge = (text, tone = "") => h(`span.badge.${tone}`, {}, text);

/** @type {(share: number, tone?: string) => Child} */
export const bar = (share, tone = "") => h(`span.bar.${tone}`, {}, h("span", { style: `width: ${Math.min(100, 100 * share)}%` }));

/** @type {(text: string, onclick: () => unknown, tone?: string) => Child} */
export const button = (text, onclick, tone = "") => h(`button.button.${tone}`, { type: "button", onclick }, text);

/** Each is a label, an address, and whether it is chosen. @param {[string, string, boolean][]} choices */
export const tabs = (choices) => h("div.tabs", {}, choices.map(([label, href, isChosen]) => h("a", { href, "aria-current": isChosen }, label)));

/** @param {...Child} content */
export const empty = (...content) => h("div.empty", {}, content);

/** @param {(string | false | null)[]} texts */
export const notes = (texts) => h("ul.notes", {}, texts.map((text) => text && h("li", {}, text)));

/** @type {(name: Name, text?: string) => Child} */
export const keyLink = (name, text = name.text) =>
  h("a.name", { href: link("keys", { prefix: segments(name.base64).at(-2)?.base64, key: name.base64 }), title: name.text }, text);

/** @param {Call} call */
export const caller = (call) => `${call.user ? `${call.user} at ` : ""}${call.client}`;

/** @param {?Author} [author] */
export const byline = (author) => h("p.inset", {}, author ? ["Changed by ", h("span.name", {}, author.text)] : "The author of this change is not known.");

/**
 * Shows a report, or that it is loading or has failed. After a failed update the old one stays, dimmed.
 * @type {<T>(resource: Resource<T>, show: (data: T) => Child, waiting?: string) => Child}
 */
export function loaded({ data, error, reload }, show, waiting = "Loading…") {
  const failure = error && (connection.status === "connected" || !data) &&
    h("div.notice.warning", { role: "alert" }, icon("warning"), h("p", {}, `${error[0].toUpperCase()}${error.slice(1)}.`), button("Try again", reload));
  const content = data ? show(data) : !error && h("div.empty", { role: "status" }, h("span.spinner"), waiting);
  return [h("div.slot", {}, failure), h(`div.stack.${error ? "old" : ""}`, {}, content)];
}

let copied = "";

/** A command for the user to run. @param {?string} text */
export function command(text) {
  if (!text) return null;
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    copied = text;
    redraw();
  };
  return h("div.command", {}, h("code", {}, text), button(copied === text ? "Copied" : "Copy", copy, "quiet"));
}

/**
 * The prefix of a screen: its folders, a field to go to another, and the other screens for the same prefix.
 * @type {(screen: string, prefix: string, others?: Params) => Child}
 */
export function place(screen, prefix, others = {}) {
  /** @param {string} to */
  const address = (to) => link(screen, { ...others, prefix: to || undefined });
  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = address(encode(String(new FormData(event.currentTarget).get("prefix"))));
    event.currentTarget.reset();
  };
  const folders = segments(prefix).map((part) => h("a.name", { href: address(part.base64) }, part.text));
  const related = ["Space", "Load", "Changes", "Keys"].filter((title) => prefix && title.toLowerCase() !== screen);
  return h("div.place.card", {},
    h("nav", { "aria-label": "Prefix" }, h("a", { href: address("") }, "All keys"), folders),
    h("div.controls", {}, related.map((title) => h("a.button.quiet", { href: link(title.toLowerCase(), { prefix }) }, icon(title.toLowerCase()), title))),
    h("form", { role: "search", onsubmit },
      h("input", { "name": "prefix", "aria-label": "Go to a prefix", "placeholder": "Go to a prefix", "autocomplete": "off", "spellcheck": "false" })));
}
