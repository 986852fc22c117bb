// Pending timer messages, delayed messages and open transactions.

import { describe, get } from "../api.js";
import { toast } from "../dialog.js";
import { button, card, empty, h, link, pageHeader, tiles } from "../dom.js";
import { count, dateTime, sum, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { showMessage } from "../message-view.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** @typedef {import("../types").PendingMessage & { brokerName: string }} Row */

const SHOWN_MAX = 50;

/** @type {[keyof import("../types").PendingCounts, Row["kind"], string][]} */
export const PENDING_KINDS = [
  ["timers", "timer", t("Timer messages")],
  ["delayed", "delayed", t("Delayed messages and retries")],
  ["transactions", "transaction", t("Open transactions")],
];

/** @param {import("../types").Visit} visit */
export function pendingPage({ signal }) {
  const results = panel({
    signal,
    intervalMs: 5000,
    load: () => get("pending", { limit: SHOWN_MAX }),
    render({ groups }) {
      const all = groups.flatMap(({ brokerName, messages }) =>
        messages.map((message) => ({ ...message, brokerName })),
      );
      all.sort((a, b) => (a.dueMs ?? a.bornMs) - (b.dueMs ?? b.bornMs));
      const kinds = PENDING_KINDS.map(([key, kind, title]) => ({
        title,
        total: sum(groups.map(({ counts }) => counts[key].count)),
        rows: all.filter((row) => row.kind === kind).slice(0, SHOWN_MAX),
        columns: columns(kind),
      }));
      const cards = kinds
        .filter(({ rows }) => rows.length > 0)
        .map(({ title, total, rows, columns }) => {
          const shown = t("The first {count} of {total}", { count: count(rows.length), total: count(total) });
          return card(
            title,
            table(rows, columns),
            total > rows.length && h("p", { class: "pager muted" }, shown),
          );
        });
      return [
        tiles(kinds.map(({ title, total }) => [title, count(total)])),
        ...cards,
        cards.length === 0 &&
          empty(t("Nothing is pending"), t("No message waits for its time or its transaction.")),
      ];
    },
  });
  const subtitle = t("Brokers have accepted these messages, but consumers cannot receive them yet.");
  return [pageHeader(t("Pending messages"), subtitle), results.element];
}

/**
 * @param {Row["kind"]} kind
 * @returns {import("../table.js").Column<Row>[]}
 */
function columns(kind) {
  /** @type {import("../table.js").Column<Row>[]} */
  const state =
    kind === "transaction"
      ? [
          { title: t("Producer group"), cell: (row) => row.producerGroup ?? UNKNOWN },
          { title: t("Checks"), class: "number", cell: (row) => count(row.checks) },
        ]
      : [{ title: t("Due"), class: "number", cell: (row) => dateTime(row.dueMs) }];
  const id = (/** @type {Row} */ row) =>
    button(row.msgId ?? row.offsetMsgId, () => open(row), {
      class: "link",
      "data-key": row.offsetMsgId,
      title: t("Show this message"),
    });
  return [
    { title: t("Message ID"), class: "mono nowrap", cell: id },
    { title: t("Topic"), cell: (row) => link("topic", row.topic) },
    { title: t("Broker group"), class: "nowrap", cell: (row) => row.brokerName },
    { title: t("Sent at"), class: "number", cell: (row) => dateTime(row.bornMs) },
    ...state,
  ];
}

/** @param {Row} row */
async function open({ topic, offsetMsgId }) {
  try {
    const [message] = (await get("messages", { topic, id: offsetMsgId })).items;
    if (message) showMessage(message);
    else toast(t("The message is no longer stored."));
  } catch (error) {
    toast(describe(error));
  }
}
