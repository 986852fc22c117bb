// Line charts of the figures that the browser has sampled during the last five minutes.

import { h, svg } from "./dom.js";
import { rate, time } from "./format.js";

const WINDOW_MS = 300_000;
const WINDOW_MS_MIN = 30_000;
/** A longer pause between samples interrupts the line. */
const GAP_MS = 15_000;

/** @typedef {{ at: number, values: number[] }} Sample */

/** @type {Map<string, Sample[]>} */
const histories = new Map();

/**
 * Adds a sample to the history with this key, and returns that history.
 * @param {string} key
 * @param {number[]} values One per line.
 */
export function record(key, values) {
  const at = Date.now();
  const samples = (histories.get(key) ?? []).filter((sample) => sample.at > at - WINDOW_MS);
  samples.push({ at, values });
  histories.delete(key);
  histories.set(key, samples);
  // The map is ordered by the last update.
  for (const [other, older] of histories) {
    if ((older.at(-1)?.at ?? 0) > at - WINDOW_MS) break;
    histories.delete(other);
  }
  return samples;
}

/**
 * @param {string} title
 * @param {string[]} labels
 * @param {Sample[]} samples
 */
export function chart(title, labels, samples) {
  const { start, end, top, element } = plot(samples, labels.length);
  const latest = samples.at(-1)?.values ?? [];
  const legend = labels.map((label, line) =>
    h("span", { class: `legend line-${line}` }, `${label} `, h("b", {}, rate(latest[line]))),
  );
  const compact = (/** @type {number} */ value) => value.toLocaleString("en-US", { notation: "compact" });
  return h(
    "section",
    { class: "card", "aria-label": title },
    h("div", { class: "card-header" }, h("h2", {}, title), ...legend),
    h(
      "div",
      { class: "chart", "aria-hidden": "true" },
      h("div", { class: "y-axis" }, ...[top, top / 2, 0].map((value) => h("span", {}, compact(value)))),
      element,
      h("div", { class: "x-axis" }, ...[start, (start + end) / 2, end].map((at) => h("span", {}, time(at)))),
    ),
  );
}

/** @param {Sample[]} samples */
export function sparkline(samples) {
  const isIdle = samples.every((sample) => !sample.values[0]);
  return h("span", { class: "sparkline", "aria-hidden": "true" }, !isIdle && plot(samples, 1).element);
}

/**
 * Draws the lines in a 100 × 100 box that the style sheet stretches.
 * @param {Sample[]} samples
 * @param {number} lines
 */
function plot(samples, lines) {
  const end = samples.at(-1)?.at ?? Date.now();
  const start = Math.min(samples[0]?.at ?? end, end - WINDOW_MS_MIN);
  const top = roundUp(Math.max(1, ...samples.flatMap((sample) => sample.values)));
  const x = (/** @type {Sample} */ sample) => ((100 * (sample.at - start)) / (end - start)).toFixed(2);

  /** @type {Sample[][]} */
  const runs = [];
  for (const sample of samples) {
    const run = runs.at(-1);
    if (run && sample.at - (run.at(-1)?.at ?? 0) <= GAP_MS) run.push(sample);
    else runs.push([sample]);
  }
  const element = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" });
  element.append(svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }));
  for (let line = 0; line < lines; line++) {
    const y = (/** @type {Sample} */ sample) => (100 - (100 * (sample.values[line] ?? 0)) / top).toFixed(2);
    for (const run of runs) {
      const stroke = `M${run.map((sample) => `${x(sample)} ${y(sample)}`).join("L")}h0`;
      const area = `${stroke}V100H${run.map(x)[0]}Z`;
      const paths = [svg("path", { class: "area", d: area }), svg("path", { class: "stroke", d: stroke })];
      element.append(svg("g", { class: `line-${line}` }, ...paths));
    }
  }
  return { start, end, top, element };
}

/**
 * Rounds up to a number whose half is round too.
 * @param {number} value
 */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}
