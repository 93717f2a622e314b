// The frame around the screens: navigation, the cluster's state, and the connection to ctl.

import { changes } from "./changes.js";
import { cluster, tone, useCluster } from "./cluster.js";
import { h, patch } from "./dom.js";
import { dialog, receipt } from "./edit.js";
import { counted } from "./format.js";
import { keys } from "./keys.js";
import { load } from "./load.js";
import { space } from "./space.js";
import { connection, link, route, start, use } from "./state.js";
import { badge, empty, heading, icon } from "./widgets.js";

const SCREENS = Object.entries({ Cluster: cluster, Space: space, Load: load, Changes: changes, Keys: keys })
  .map(([title, view]) => ({ title, view, name: title.toLowerCase() }));

const LOST = {
  ended: "quorate ctl console has ended, so these figures are old. Start it again, and open the address that it prints.",
  refused: "This tab has no valid token. Paste the whole address that quorate ctl console has printed.",
};

/** @param {string} chosen */
function side(chosen) {
  const [session, report] = [use("session").data, useCluster()];
  const health = report.error ? undefined : report.data?.health;
  const links = SCREENS.map(({ title, name }, place) =>
    h("a", { "href": link(name), "aria-current": name === chosen && "page", "aria-keyshortcuts": `${place + 1}` },
      icon(name), title, h("kbd", { "aria-hidden": "true" }, `${place + 1}`)));
  const state = health && connection.status === "connected" &&
    h(`a.state.${tone(health)}`, { href: link("cluster") }, icon(tone(health)), health.findings.length ? counted(health.findings.length, "finding") : "Healthy");
  return h("header.side", {},
    h("div.brand", {}, h("img", { src: "icon.svg", alt: "" }), "Quorate"),
    h("nav", { "aria-label": "Screens" }, links),
    h("div.session", {}, state, session && h("div.controls", {},
      session.user && badge(session.user),
      session.allowsWrites ? badge("writes allowed", "warning") : badge("read-only"),
      session.showsSecrets && badge("secrets shown", "warning"))));
}

/** @param {(params: Params) => Child} view */
function content(view) {
  try {
    return view(route().params);
  } catch (error) {
    if (!(error instanceof DOMException && error.name === "InvalidCharacterError")) throw error;
    return [heading("No such view", "The address is cut short or mistyped."), empty(h("a", { href: link(route().screen) }, "Go to all keys"))];
  }
}

let drawnAddress = "";

function draw() {
  const { title, view, name } = SCREENS.find((screen) => screen.name === route().screen) ?? SCREENS[0];
  const [focused, before] = [document.activeElement, document.querySelector("main")];
  const lost = connection.status !== "connected" && h("p.notice.critical", { role: "alert" }, icon("critical"), LOST[connection.status]);
  const shown = connection.status === "refused" ? heading("Quorate", "The console of quorate ctl") : content(view);
  const main = h("main.stack", { "data-key": name }, h("div.slot", {}, lost, receipt()), h(`div.stack.${lost ? "old" : ""}`, {}, shown));
  patch(/** @type {Element} */ (document.getElementById("app")), h("div", { id: "app" }, side(name), main, dialog()));
  document.title = `${title} · Quorate`;
  if (before && !before.isConnected) scrollTo(0, 0);
  // In a single column, what the user has chosen from a list appears above it.
  const details = document.querySelector(".chosen > :last-child");
  if (details && drawnAddress !== location.hash && getComputedStyle(details).order === "-1") details.scrollIntoView();
  if (!document.querySelector(".spinner")) drawnAddress = location.hash;
  if (focused && !focused.isConnected) document.querySelector("h1")?.focus({ preventScroll: true });
  const modal = document.querySelector("dialog");
  if (modal && !opened.has(modal)) {
    opened.add(modal);
    modal.showModal();
  }
}

/** A dialog that was closed stays in the page until its event has arrived. @type {WeakSet<Element>} */
const opened = new WeakSet();

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog, input:focus")) return;
  const screen = SCREENS[Number(event.key) - 1];
  const links = [...(document.activeElement?.closest(".list")?.querySelectorAll("a") ?? [])];
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (screen) location.hash = link(screen.name);
  else if (event.key === "/") document.querySelector("input")?.focus();
  else if (step && links.length) links[links.findIndex((each) => each === document.activeElement) + step]?.focus();
  else return;
  event.preventDefault();
});

start(draw);
