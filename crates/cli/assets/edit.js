// The dialog for a write: the user types, reads the difference, and confirms it.

import { difference } from "./code.js";
import { h } from "./dom.js";
import { decode, encode } from "./format.js";
import { call, redraw, reloadAll, use } from "./state.js";
import { button } from "./widgets.js";

/**
 * `name` is typed after `key` for a new key. `since` is the revision whose text is edited.
 * @typedef {{title: string, key: string, action: {put: string} | {restore: string} | "delete", name?: string, since?: string}} Wish
 * @typedef {Wish & {outcome?: Outcome, problem?: string, isBusy?: boolean}} Edit
 */

/** @type {?Edit} */
let current = null;

/** A button that begins a write, if writes are allowed. @type {(wish: Wish) => Child} */
export function editButton(wish) {
  const begin = () => {
    current = structuredClone(wish);
    if (!typed(wish)) send(current);
    redraw();
  };
  return use("session").data?.allowsWrites && button(wish.title, begin, wish.action === "delete" ? "danger" : "");
}

/** @param {Wish} wish */
const typed = ({ action }) => (typeof action === "object" && "put" in action ? action : null);

/** @param {Wish} wish */
const wholeKey = ({ key, name = "" }) => btoa(atob(key) + atob(encode(name)));

const close = () => document.querySelector("dialog")?.close();

/** Asks for the difference, or confirms the one that is shown. @param {Edit} edit */
async function send(edit) {
  if (edit.isBusy) return;
  const confirmed = edit.outcome?.current;
  edit.isBusy = true;
  try {
    const outcome = await call("write", { key: wholeKey(edit), action: edit.action, confirmed });
    if (outcome.isWritten) {
      close();
      return reloadAll();
    }
    const hasChanged = outcome.current !== (confirmed ?? edit.since ?? outcome.current);
    const cause = edit.name !== undefined && !confirmed ? "This key exists" : "Another client has changed the key";
    Object.assign(edit, { outcome, problem: hasChanged ? `${cause}. Nothing was written; this is the difference to its present value.` : undefined });
  } catch (error) {
    edit.problem = /** @type {Error} */ (error).message;
  }
  edit.isBusy = false;
  redraw();
}

/** @returns {Child} */
export function dialog() {
  if (!current) return null;
  const [edit, text] = [current, typed(current)];
  /** @type {(change: (value: string) => unknown) => (event: {target: HTMLInputElement}) => unknown} */
  const input = (change) => (event) => change(event.target.value);
  const fields = text && h("div.fields", {},
    edit.name !== undefined && h("label", {}, "Name", h("input", { value: edit.name, spellcheck: "false", oninput: input((name) => (edit.name = name)) })),
    h("label", {}, "Value", h("textarea", { rows: "14", spellcheck: "false", oninput: input((value) => (text.put = value)) }, text.put)));
  const back = () => {
    edit.outcome = edit.problem = undefined;
    redraw();
  };
  const onclose = () => {
    current = null;
    redraw();
  };
  /** The second click of a double click on "Review" confirms nothing. @param {MouseEvent} event */
  const onclick = (event) => event.detail > 1 || send(edit);
  return h("dialog.card", { "aria-label": edit.title, onclose },
    h("div.title", {}, h("h2", {}, `${edit.title}: `, h("span.name", {}, decode(edit.outcome ? wholeKey(edit) : edit.key)))),
    h("div.slot", {}, edit.problem && h("p.notice.warning", { role: "alert" }, edit.problem)),
    h("div", {}, edit.outcome ? difference(edit.outcome.difference) : fields),
    h("div.foot.controls", {}, edit.outcome && text ? button("Back", back) : button("Cancel", close),
      h("button.button.primary", { type: "button", onclick }, !edit.outcome ? "Review" : edit.action === "delete" ? "Delete the key" : "Write")));
}
