// Numbers, times and keys as text.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const small = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

/** @type {(format: (value: number) => string) => (value?: Figure) => string} */
const known = (format) => (value) => (value === null || value === undefined ? "–" : format(value));

export const number = known((value) => (value < 10 ? small : whole).format(value));
export const duration = known((ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`));
export const period = known((seconds) => (seconds < 120 ? `${seconds} s` : seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${number(seconds / 3600)} h`));
export const percent = known((share) => (share > 0 && share < 0.01 ? "<1 %" : `${Math.round(100 * share)} %`));

export const bytes = known((value) => {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, value)) / 3));
  return `${number(power ? value / 1000 ** power : Math.round(value))} ${["B", "kB", "MB", "GB", "TB"][power]}`;
});

/** Local time, with the date unless it is today. */
export const time = known((ms) => {
  const date = new Date(ms);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString("sv") : date.toLocaleString("sv");
});

/** @type {(count: number, noun: string) => string} */
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** The base64 of what a user has typed. @param {string} text */
export const encode = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/** The text of a key from the page's address, with escapes like those in reports. @param {string} base64 */
export function decode(base64) {
  const raw = isV2(base64) ? atob(base64).replaceAll("\0", "/").replace(/^\/v2(n?)/, (_, node) => (node ? "(v2) " : "(v2 internal) ")) : atob(base64);
  /** @param {string} character */
  const escape = (character) => {
    const code = character.codePointAt(0) ?? 0;
    return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
  };
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    return decoder.decode(Uint8Array.from(raw, (byte) => byte.charCodeAt(0))).replace(/(?! )[\p{C}\p{Z}]/gu, escape);
  } catch {
    return raw.replace(/[^ -~]/g, escape);
  }
}

/** The folders that lead to a key or prefix, and what follows the last. A leading slash belongs to the first. @param {string} base64 */
export function segments(base64) {
  const raw = atob(base64);
  const path = isV2(base64) ? raw[0] + raw.slice(1).replaceAll("\0", "/") : raw;
  return [...path.matchAll(/(?:^\/)?[^/]*\/|.+/gs)].map((part) => ({ text: decode(btoa(part[0])), base64: btoa(raw.slice(0, part.index + part[0].length)) }));
}

/** Whether a key belongs to the v2 API, which stores zeros for slashes. @param {string} base64 */
export const isV2 = (base64) => atob(base64).startsWith("\0v2");
