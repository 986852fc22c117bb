// Formats numbers and times. An unknown value is a dash.

/** @typedef {number | null | undefined} Figure */

export const UNKNOWN = "–";

/** @param {Figure} value */
export function count(value) {
  return value?.toLocaleString("en-US") ?? UNKNOWN;
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function counted(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {Figure} value */
export function rate(value) {
  return value?.toLocaleString("en-US", { maximumFractionDigits: value < 100 ? 1 : 0 }) ?? UNKNOWN;
}

/** @param {Figure} ratio */
export function percent(ratio) {
  return ratio?.toLocaleString("en-US", { style: "percent" }) ?? UNKNOWN;
}

/** @param {Figure} value */
export function bytes(value) {
  if (typeof value !== "number") return UNKNOWN;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${rate(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/**
 * Formats Unix milliseconds as `2026-01-31 23:59:59` in the browser's time zone.
 * @param {Figure} ms
 */
export function dateTime(ms) {
  const date = new Date(ms ?? 0);
  if (!(date.getTime() > 0)) return UNKNOWN;
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000)
    .toISOString()
    .slice(0, 19)
    .replace("T", " ");
}

/** @param {number} ms */
export function time(ms) {
  return dateTime(ms).slice(11);
}

/**
 * Lists the first names, and counts the others.
 * @param {string[]} all
 */
export function names(all, shown = 3) {
  const rest = all.length > shown ? ` and ${count(all.length - shown)} more` : "";
  return all.slice(0, shown).join(", ") + rest || UNKNOWN;
}

/** @param {Figure[]} values */
export function sum(values) {
  return values.reduce((/** @type {number} */ total, value) => total + (value ?? 0), 0);
}
