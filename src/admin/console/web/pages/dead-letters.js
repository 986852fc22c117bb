// The groups that have dead letters, the dead letters of one group, and their redelivery.

import { get, post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, button, empty, h, link, pageHeader } from "../dom.js";
import { count, counted, rate, UNKNOWN } from "../format.js";
import { list } from "../list.js";
import { Cursors, contentColumns, storedColumn } from "../message-view.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

const ORIGIN = "A message becomes a dead letter when a group has exhausted its retries.";

/** @param {import("../types").Visit} visit */
export function deadLettersPage(visit) {
  const group = visit.parameters.get("name");
  if (group) return groupDeadLetters(group, visit.signal);
  const groups = list(visit, {
    path: "dead-letters",
    noun: "groups with dead letters",
    hint: ORIGIN,
    sort: "messages",
    detailPage: "group",
    columns: [
      { title: "Consumer group", sort: "name", cell: (row) => link("dead-letters", row.name) },
      { title: "Dead letters", class: "number", sort: "messages", cell: (row) => count(row.messages) },
      { title: "New (msg/s)", class: "number", sort: "sendRate", cell: (row) => rate(row.sendRate) },
    ],
  });
  return [
    pageHeader("Dead letters", "Dead letters stay until they expire, also after a redelivery."),
    groups.element,
  ];
}

/**
 * @param {string} group
 * @param {AbortSignal} signal
 */
function groupDeadLetters(group, signal) {
  /**
   * @param {string} what
   * @param {{ all: true } | { ids: string[] }} selection
   */
  function redeliver(what, selection) {
    confirmAction({
      title: `Redeliver ${what}`,
      effect: `Only ${group} receives a redelivery. Dead letters that were already redelivered are skipped.`,
      confirm: "Redeliver",
      isDisruptive: true,
      async run() {
        const result = await post("dead-letters/redeliver", { group, ...selection }).finally(letters.refresh);
        const skipped = result.alreadyRedelivered ? `, skipped ${count(result.alreadyRedelivered)}` : "";
        const discarded = result.discarded ? `, the broker discarded ${count(result.discarded)}` : "";
        return `Redelivered ${counted(result.redelivered, "message")}${skipped}${discarded}`;
      },
    });
  }
  const action = (/** @type {import("../types").Message} */ { redelivered, offsetMsgId }) =>
    redelivered
      ? badge("Redelivered", "good")
      : button("Redeliver", () => redeliver("this message", { ids: [offsetMsgId] }), {
          class: "link",
          "data-key": offsetMsgId,
        });
  const all = button("Redeliver all", () => redeliver("all dead letters", { all: true }), {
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
      if (all.disabled) return [empty("No dead letters", ORIGIN)];
      const rows = table(page.items, [
        storedColumn,
        { title: "Topic", class: "clip", cell: (message) => message.properties.RETRY_TOPIC ?? UNKNOWN },
        ...contentColumns,
        { title: "Redelivery", class: "number", cell: action },
      ]);
      return [h("div", { class: "card" }, rows, cursors.pager(page, letters.reload))];
    },
  });
  const subtitle = h("span", {}, "Consumer group ", link("group", group));
  return [pageHeader("Dead letters", subtitle, button("Refresh", letters.reload), all), letters.element];
}
