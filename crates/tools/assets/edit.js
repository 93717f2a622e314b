// The dialog for a write: the user types, reads the difference, and confirms it.

import { difference } from "./code.js";
import { h } from "./dom.js";
import { decode, encode, isV2 } from "./format.js";
import { highlightText } from "./highlight.js";
import { call, redraw, reloadAll, use } from "./state.js";
import { button, notes } from "./widgets.js";

/**
 * `name` is typed after `key` for a new key. `since` is the revision whose text is edited.
 * @typedef {{title: string, key: string, action: {put: string} | {restore: string} | "delete", name?: string, since?: string,
 *   draft?: import("./draft.js").Draft, syntax?: ?Syntax}} Wish
 * @typedef {Wish & {outcome?: Outcome, problem?: string, isBusy?: boolean, original?: string}} Edit
 */

const UNSAVED = "Your text is not written. Press Escape again to discard it.";

/** @type {?Edit} */
let current = null;
/** The last write, and the view that it was made in. */
let written = { text: "", address: "" };

/** @returns {Child} */
export const receipt = () => written.address === location.hash && h("p.notice.healthy", { role: "status" }, written.text);

/** A button that begins a write, if writes are allowed. Only the v2 API can write its keys. @type {(wish: Wish) => Child} */
export function editButton(wish) {
  const begin = () => {
    current = { ...wish, action: structuredClone(wish.action), original: typed(wish)?.put };
    written = { text: "", address: "" };
    if (!typed(wish)) send(current);
    redraw();
  };
  return use("session").data?.allowsWrites && !isV2(wish.key) && button(wish.title, begin, wish.action === "delete" ? "danger" : "");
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
  redraw();
  const text = typed(edit);
  const action = text && edit.draft ? { put: edit.draft.stored(text.put) } : edit.action;
  try {
    const outcome = await call("write", { key: wholeKey(edit), action, confirmed, since: edit.since });
    if (outcome.isWritten) {
      const done = edit.action === "delete" ? "Deleted" : text ? "Wrote" : "Brought back";
      written = { text: `${done} ${decode(wholeKey(edit))}.`, address: location.hash };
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
  // A second or held Enter must not confirm what the user has not read.
  if (edit.outcome) requestAnimationFrame(() => document.getElementById("review")?.focus());
}

/**
 * A text field cannot have colors, so its text is transparent and lies over a colored copy.
 * @type {(edit: Edit, text: {put: string}) => Child}
 */
function editor({ syntax, name, isBusy }, text) {
  /** @param {{target: HTMLTextAreaElement}} event */
  const oninput = (event) => {
    text.put = event.target.value;
    redraw();
  };
  const guessed = /\.ya?ml$/.test(name ?? "") ? "YAML" : /^\s*[[{]/.test(text.put) ? "JSON" : null;
  return h("div.editor", {},
    h("pre", { "aria-hidden": "true" }, highlightText(text.put, syntax ?? guessed)),
    h("textarea", { id: "value", autofocus: name === undefined, spellcheck: "false", autocapitalize: "off", autocorrect: "off", readonly: isBusy, oninput }, text.put));
}

/** Puts the cursor at the start of a line of the editor. The first is 1. @param {number} line */
function goToLine(line) {
  const field = document.querySelector("textarea");
  if (!field) return;
  const start = field.value.split("\n", line - 1).reduce((sum, text) => sum + text.length + 1, 0);
  field.setSelectionRange(start, start);
  field.focus();
}

/** @returns {Child} */
export function dialog() {
  if (!current) return null;
  const [edit, text] = [current, typed(current)];
  const warning = edit.outcome?.warning;
  /** @param {{target: HTMLInputElement}} event */
  const oninput = (event) => (edit.name = event.target.value);
  const fields = text && !edit.outcome && h("div.fields", {},
    edit.name !== undefined && h("label", {}, "Name", h("input", { value: edit.name, spellcheck: "false", autocapitalize: "off", readonly: edit.isBusy, oninput })),
    h("div", {}, h("label", { for: "value" }, "Value"), editor(edit, text)),
    notes(edit.draft?.notes ?? []));
  const back = () => {
    edit.outcome = edit.problem = undefined;
    redraw();
    requestAnimationFrame(() => goToLine(warning?.line ?? 1));
  };
  const onclose = () => {
    current = null;
    redraw();
  };
  /** @param {Event} event */
  const oncancel = (event) => {
    if (text?.put === edit.original || edit.problem === UNSAVED) return;
    event.preventDefault();
    edit.problem = UNSAVED;
    redraw();
  };
  const drawn = edit.outcome;
  /** The second click of a double click on "Review" confirms nothing. @param {MouseEvent} event */
  const onclick = (event) => event.detail > 1 || edit.outcome !== drawn || send(edit);
  return h("dialog.card", { "aria-label": edit.title, onclose, oncancel },
    h("div.title", {}, h("h2", {}, `${edit.title}: `, h("span.name", {}, decode(edit.outcome ? wholeKey(edit) : edit.key)))),
    h("div.slot", {}, [edit.problem, warning?.text].map((notice) => notice && h("p.notice.warning", { role: "alert" }, notice))),
    h("div", { id: "review", tabindex: "-1" }, edit.outcome ? difference(edit.outcome.difference) : fields),
    h("div.foot.controls", {}, h("small", { role: "status" }, edit.isBusy && "Waiting for the cluster…"),
      edit.outcome && text ? button("Back", back) : button("Cancel", close),
      h(`button.button.${warning ? "danger" : "primary"}`, { type: "button", onclick },
        !edit.outcome ? "Review" : edit.action === "delete" ? "Delete the key" : warning ? "Write anyway" : "Write")));
}
