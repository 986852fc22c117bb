// Formats numbers and times. An unknown value is a dash.

import { t } from "./i18n.js";

/** @typedef {number | null | undefined} Figure */

export const UNKNOWN = "–";

/** @param {Figure} value */
export function count(value) {
  return value?.toLocaleString("en-US") ?? UNKNOWN;
}

/**
 * Formats milliseconds in the two largest units.
 * @param {Figure} ms
 */
export function duration(ms) {
  if (typeof ms !== "number") return UNKNOWN;
  const whole = (/** @type {number} */ seconds) => Math.floor(ms / 1000 / seconds);
  const parts = { s: whole(1) % 60, m: whole(60) % 60, h: whole(3600) % 24, d: whole(86_400) };
  if (parts.d) return t("{d} d {h} h", parts);
  if (parts.h) return t("{h} h {m} min", parts);
  return parts.m ? t("{m} min {s} s", parts) : t("{s} s", parts);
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
  const first = all.slice(0, shown).join(", ");
  return all.length > shown
    ? t("{first} and {count} more", { first, count: count(all.length - shown) })
    : first || UNKNOWN;
}

/** @param {Figure[]} values */
export function sum(values) {
  return values.reduce((/** @type {number} */ total, value) => total + (value ?? 0), 0);
}

/**
 * Formats a count that omits some of its parts as a lower bound.
 * @param {number} value
 * @param {boolean} isPartial
 */
export function partialCount(value, isPartial) {
  if (!isPartial) return count(value);
  return value > 0 ? `≥ ${count(value)}` : UNKNOWN;
}
