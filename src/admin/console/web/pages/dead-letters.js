// The groups that have dead letters, the dead letters of one group, and their redelivery.

import { get, post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, button, empty, field, h, link, pageHeader } from "../dom.js";
import { count, rate, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { list } from "../list.js";
import { Cursors, contentColumns, storedColumn } from "../message-view.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

const ORIGIN = t("A message becomes a dead letter when a group has exhausted its retries.");

/** @param {import("../types").Visit} visit */
export function deadLettersPage(visit) {
  const group = visit.parameters.get("name");
  if (group) return groupDeadLetters(group, visit.signal);
  const groups = list(visit, {
    path: "dead-letters",
    texts: {
      search: t("Search groups with dead letters"),
      none: t("No groups with dead letters"),
      hint: ORIGIN,
    },
    sort: "waiting",
    detail: { page: "dead-letters", label: t("Open a group by name") },
    columns: [
      { title: t("Consumer group"), sort: "name", cell: (row) => link("dead-letters", row.name) },
      { title: t("Not redelivered"), class: "number", sort: "waiting", cell: waiting },
      { title: t("Stored in total"), class: "number", sort: "messages", cell: (row) => count(row.messages) },
      { title: t("New (msg/s)"), class: "number", sort: "sendRate", cell: (row) => rate(row.sendRate) },
    ],
  });
  return [
    pageHeader(t("Dead letters"), t("Dead letters stay until they expire, also after a redelivery.")),
    groups.element,
  ];
}

/** @param {import("../types").DeadLetterRow} row */
function waiting({ waiting, waitingIsUpperBound }) {
  if (waitingIsUpperBound) return t("at most {count}", { count: count(waiting) });
  return waiting === null ? UNKNOWN : badge(count(waiting), waiting > 0 ? "warn" : "good");
}

/**
 * @param {string} group
 * @param {AbortSignal} signal
 */
function groupDeadLetters(group, signal) {
  /**
   * @param {string} title
   * @param {{ all: true } | { ids: string[] }} selection
   */
  function redeliver(title, selection) {
    const rate = h("input", { type: "number", min: 1, placeholder: t("Unlimited") });
    confirmAction({
      title,
      effect: t(
        "Only {group} receives a redelivery. Dead letters that were already redelivered are skipped.",
        { group },
      ),
      fields: ["all" in selection && field(t("Rate (msg/s)"), rate)],
      confirm: t("Redeliver"),
      isDisruptive: true,
      async run() {
        const result = await post("dead-letters/redeliver", {
          group,
          rate: Number(rate.value) || null,
          ...selection,
        }).finally(letters.refresh);
        const skipped = result.alreadyRedelivered
          ? t(", skipped {count}", { count: count(result.alreadyRedelivered) })
          : "";
        const discarded = result.discarded
          ? t(", the broker discarded {count}", { count: count(result.discarded) })
          : "";
        const done =
          result.redelivered === 1
            ? t("Redelivered 1 message")
            : t("Redelivered {count} messages", { count: count(result.redelivered) });
        return done + skipped + discarded;
      },
    });
  }
  const action = (/** @type {import("../types").Message} */ { redelivered, offsetMsgId }) =>
    redelivered
      ? badge(t("Redelivered"), "good")
      : button(t("Redeliver"), () => redeliver(t("Redeliver this message"), { ids: [offsetMsgId] }), {
          class: "link",
          "data-key": offsetMsgId,
        });
  const all = button(t("Redeliver all"), () => redeliver(t("Redeliver all dead letters"), { all: true }), {
    class: "primary",
    disabled: true,
  });
  const cursors = new Cursors();
  const letters = panel({
    signal,
    load: () => get("dead-letters/messages", { group, cursor: cursors.current }),
    /** @returns {import("../dom.js").Child[]} */
    render(page) {
      all.disabled = page.items.length === 0;
      if (all.disabled) return [empty(t("No dead letters"), ORIGIN)];
      const rows = table(page.items, [
        storedColumn,
        { title: t("Topic"), class: "clip", cell: (message) => message.properties.RETRY_TOPIC ?? UNKNOWN },
        ...contentColumns,
        { title: t("Redelivery"), class: "number", cell: action },
      ]);
      return [h("div", { class: "card" }, rows, cursors.pager(page, letters.reload))];
    },
  });
  const subtitle = h("span", {}, t("Consumer group"), " ", link("group", group));
  return [
    pageHeader(t("Dead letters"), subtitle, button(t("Refresh"), letters.reload), all),
    letters.element,
  ];
}
