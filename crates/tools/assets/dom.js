// Creates and updates all elements. Data only ever becomes text nodes and attribute values.

const SVG = new Set(["svg", "path"]);
const HANDLERS = ["onclick", "onsubmit", "oninput", "onclose", "oncancel", "onpointermove", "onpointerleave"];

/**
 * @param {string} selector A tag with classes: `td.number`.
 * @param {Record<string, string | boolean | null | undefined | ((event: never) => unknown)>} [properties]
 * @param {...Child} children
 * @returns {HTMLElement | SVGElement}
 */
export function h(selector, properties = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  element.classList.add(...classes.filter(Boolean));
  for (const [name, value] of Object.entries(properties)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value || value === "") set(element, name, String(value));
  }
  element.append(...leaves(children));
  return element;
}

/** @type {(child: Child) => (Node | string)[]} */
const leaves = (child) => (Array.isArray(child) ? child.flatMap(leaves) : child ? [child] : []);

/** @type {(element: HTMLElement | SVGElement, name: string, value: string) => void} */
function set(element, name, value) {
  // The content security policy forbids the attribute, and allows the property.
  if (name === "style") element.style.cssText = value;
  else element.setAttribute(name, value);
}

/**
 * Makes `shown` like `wanted` and keeps what is equal, so that focus, selection, scrolling and typed text survive an update.
 * An element whose `data-key` differs is replaced.
 * @type {(shown: ChildNode, wanted: ChildNode) => void}
 */
export function patch(shown, wanted) {
  if (shown instanceof Text && wanted instanceof Text) {
    if (shown.data !== wanted.data) shown.data = wanted.data;
    return;
  }
  const [old, next] = /** @type {HTMLElement[]} */ ([shown, wanted]);
  if (old.nodeName !== next.nodeName || old.dataset.key !== next.dataset.key) return old.replaceWith(next);
  // The browser owns the `open` of a dialog.
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) set(old, name, value);
  for (const name of HANDLERS) Reflect.set(old, name, Reflect.get(next, name));
  const [before, after] = [[...old.childNodes], [...next.childNodes]];
  after.forEach((child, place) => (before[place] ? patch(before[place], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
}
