// What the page shows is a function of its address and of the reports that it has loaded. Any change draws it again.

export const LIVE_MS = 2000;
/** Reports that stay when their view is left. */
const KEPT_MAX = 8;

/** @type {Map<string, Resource<unknown> & {isUsed: boolean, isKept: boolean, isDue: () => boolean, abort: AbortController}>} */
const resources = new Map();

/** @type {{status: "connected" | "ended" | "refused"}} */
export const connection = { status: "connected" };

let draw = () => {};
let isScheduled = false;

/** @param {() => void} drawPage */
export function start(drawPage) {
  draw = drawPage;
  const follow = () => {
    const token = /^#token=([\w-]+)/.exec(location.hash);
    if (token) {
      sessionStorage.setItem("token", token[1]);
      history.replaceState(null, "", sessionStorage.getItem("view") ?? "#/cluster");
      resources.clear();
    }
    sessionStorage.setItem("view", location.hash || "#/cluster");
    redraw();
  };
  addEventListener("hashchange", follow);
  addEventListener("resize", redraw);
  setInterval(() => document.hidden || resources.forEach((each) => each.isUsed && each.isDue() && each.reload()), LIVE_MS / 10);
  follow();
}

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    resources.forEach((each) => (each.isUsed = false));
    draw();
    const unused = [...resources].filter(([, each]) => !each.isUsed);
    const kept = unused.filter(([, each]) => each.isKept && !each.isLoading && each.data).slice(-KEPT_MAX);
    for (const [id, each] of unused.filter((entry) => !kept.includes(entry))) {
      each.abort.abort();
      resources.delete(id);
    }
  });
}

/** @returns {{screen: string, params: Params}} */
export function route() {
  const [path, query] = location.hash.split("?");
  return { screen: path.slice(2), params: Object.fromEntries(new URLSearchParams(query)) };
}

/** @type {(screen: string, params?: Params) => string} */
export function link(screen, params = {}) {
  const given = Object.entries(params).flatMap(([name, value]) => (value === undefined ? [] : [[name, value]]));
  return `#/${screen}${given.length ? "?" : ""}${new URLSearchParams(given)}`;
}

/** The address of this view with some parameters changed. @param {Params} params */
export const here = (params) => link(route().screen, { ...route().params, ...params });

/** @type {<N extends keyof Calls>(name: N, body: object, signal?: AbortSignal) => Promise<Calls[N]>} */
export async function call(name, body, signal) {
  const headers = { "Authorization": `Bearer ${sessionStorage.getItem("token")}`, "Content-Type": "application/json" };
  // With the page's own policy, no-referrer, some browsers would send "Origin: null".
  const sent = fetch(`api/${name}`, { method: "POST", headers, body: JSON.stringify(body), signal, referrerPolicy: "same-origin" });
  const response = await sent.catch(() => {
    if (!signal?.aborted) connection.status = "ended";
    throw new Error("quorate ctl console does not answer");
  });
  connection.status = response.status === 401 ? "refused" : "connected";
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.error);
  return answer;
}

/**
 * Returns a report as far as it is loaded. It is loaded again every `everyMs`, by `update` if there is one, for as long as each
 * drawing asks for it.
 * @template {keyof Calls} N
 * @param {N} name
 * @param {object} [body]
 * @param {{everyMs?: number, isKept?: boolean, isPaused?: () => boolean, update?: (old: Calls[N], signal: AbortSignal) => Promise<Calls[N]>}} [options]
 * @returns {Resource<Calls[N]>}
 */
export function use(name, body = {}, { everyMs = Infinity, isKept = false, isPaused, update } = {}) {
  const id = name + JSON.stringify(body);
  const entry = resources.get(id) ?? { isLoading: false, loadedMs: 0, isUsed: true, isKept, isDue: () => false, abort: new AbortController(), reload };
  const resource = /** @type {Resource<Calls[N]>} */ (entry);
  async function reload() {
    if (resource.isLoading) return;
    resource.isLoading = true;
    if (everyMs === Infinity) redraw();
    try {
      const { signal } = entry.abort;
      resource.data = await (update && resource.data ? update(resource.data, signal) : call(name, body, signal));
      resource.error = undefined;
    } catch (error) {
      resource.error = /** @type {Error} */ (error).message;
    }
    Object.assign(resource, { isLoading: false, loadedMs: Date.now() });
    redraw();
  }
  Object.assign(entry, { isUsed: true, isDue: () => Date.now() - resource.loadedMs >= everyMs && !isPaused?.() });
  if (!resources.has(id)) reload();
  resources.set(id, entry);
  return resource;
}

/** Loads everything on the page again, after a write. */
export const reloadAll = () => resources.forEach((each) => each.isUsed && each.reload());
