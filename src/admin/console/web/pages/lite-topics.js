// The lite topics of a parent, and those in which a consumer group lags.

import { get } from "../api.js";
import { button, card, empty, field, h } from "../dom.js";
import { count, dateTime } from "../format.js";
import { t } from "../i18n.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** The queue ID of the row that adds up the lite topics of a group. */
export const ALL_LITE_TOPICS = -1;

/**
 * It loads only on request, because the brokers count all lite topics.
 * @param {string} name
 * @param {AbortSignal} signal
 */
export function liteTopicsCard(name, signal) {
  /** The first name of this page and of the earlier ones. */
  let starts = [""];
  /** @type {string | null} */
  let following = null;
  const show = (/** @type {string[]} */ pages) => {
    starts = pages;
    page.reload();
  };
  const page = panel({
    signal,
    load: () => get("topic/lite", { name, from: starts.at(-1) }),
    /** @returns {import("../dom.js").Child[]} */
    render({ total, items, next }) {
      following = next;
      return [
        items.length === 0
          ? empty(t("No lite topics"), t("A lite topic is created by its first message."))
          : table(items, [
              { title: t("Lite topic"), class: "mono", cell: (row) => row.name },
              { title: t("Broker group"), cell: (row) => row.brokerName },
              { title: t("Min offset"), class: "number", cell: (row) => count(row.minOffset) },
              { title: t("Max offset"), class: "number", cell: (row) => count(row.maxOffset) },
              { title: t("Last message"), class: "number", cell: (row) => dateTime(row.lastStoredAt) },
            ]),
        h(
          "div",
          { class: "pager" },
          h(
            "span",
            { class: "muted" },
            t("{count} of {total}", { count: count(items.length), total: count(total) }),
          ),
          button(t("Previous"), () => show(starts.slice(0, -1)), { disabled: starts.length === 1 }),
          button(t("Next"), () => show([...starts, following ?? ""]), { disabled: next === null }),
        ),
      ];
    },
  });
  const from = h("input", { type: "search", maxlength: 64 });
  const form = h(
    "form",
    { class: "toolbar padded" },
    field(t("Start at name"), from),
    h("button", {}, t("Show")),
  );
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    show([from.value.trim()]);
  });
  return card(t("Lite topics"), form, page.element);
}

/**
 * @param {string} name
 * @param {string} topic
 * @param {AbortSignal} signal
 */
export function liteLagPanel(name, topic, signal) {
  const ranking = (/** @type {string} */ title, /** @type {import("../types").LiteLag[]} */ rows) =>
    rows.length > 0 &&
    card(
      title,
      table(rows, [
        { title: t("Lite topic"), class: "mono", cell: (row) => row.name },
        { title: t("Lag"), class: "number", cell: (row) => count(row.lag) },
        {
          title: t("Oldest unconsumed message"),
          class: "number",
          cell: (row) => dateTime(row.firstStoredAt),
        },
      ]),
    );
  return panel({
    signal,
    intervalMs: 5000,
    load: () => get("group/lite", { name, topic }),
    render: ({ largest, oldest }) => [
      ranking(t("Lite topics with the largest lag"), largest),
      ranking(t("Lite topics with the oldest lag"), oldest),
    ],
  }).element;
}
