// The timeline of a message, and its state in each consumer group.

import { get } from "./api.js";
import { badge, empty, h, link } from "./dom.js";
import { count, dateTime, UNKNOWN } from "./format.js";
import { t } from "./i18n.js";
import { panel } from "./panel.js";
import { table } from "./table.js";

/** @type {Record<string, string>} */
const EVENTS = {
  PREPARED: t("Transaction begun"),
  CHECKED: t("Transaction checked"),
  COMMITTED: t("Transaction committed"),
  ROLLED_BACK: t("Transaction rolled back"),
  DISCARDED: t("Transaction discarded"),
  SCHEDULED: t("Scheduled"),
  RECALLED: t("Recalled"),
  STORED: t("Stored"),
  RETRY_SCHEDULED: t("Retry scheduled"),
  RETRY_STORED: t("Retry ready"),
  DEAD_LETTER: t("Dead letter"),
  REDELIVERED: t("Redelivered"),
};

/** @type {Record<string, [string, import("./dom.js").Tone]>} */
const STATES = {
  CONSUMED: [t("Consumed"), "good"],
  FILTERED: [t("Filtered"), "plain"],
  SKIPPED: [t("Skipped"), "warn"],
  EXPIRED: [t("Expired"), "warn"],
  UNKNOWN: [t("Unknown"), "plain"],
  DEAD_LETTER: [t("Dead letter"), "bad"],
  WAITING: [t("Waiting"), "plain"],
  IN_FLIGHT: [t("In flight"), "plain"],
  RETRYING: [t("Retrying"), "warn"],
};

/**
 * @param {string} topic If it is empty, all topics are searched.
 * @param {string} key A message ID or a key.
 * @param {AbortSignal} signal
 */
export function historyPanel(topic, key, signal) {
  const load = () => get("message/history", { topic, key });
  const render = (
    /** @type {import("./types").Queries["message/history"] & import("./types").Warnings} */ found,
  ) => (found.messages.length > 0 || topic ? found.messages.map(history) : [nothingFound(found)]);
  return panel({ signal, load, render }).element;
}

/** @param {import("./types").Warnings} response A warning names the messages that were not examined. */
export function nothingFound({ warnings }) {
  const title = warnings.length > 0 ? t("No match among the examined messages") : t("No messages found");
  return empty(title, t("Check the topic and the search criteria."));
}

/** @param {import("./types").MessageHistory} message */
function history({ msgId, topic, tag, events, groups, hiddenGroups }) {
  return h(
    "section",
    { class: "card", "aria-label": t("History") },
    h(
      "h2",
      {},
      t("History of {id}", { id: msgId }),
      " ",
      h("small", {}, [topic, tag].filter(Boolean).join(" · ")),
    ),
    table(events, [
      { title: t("Time"), class: "nowrap", cell: (event) => dateTime(event.atMs) },
      { title: t("Event"), class: "nowrap", cell: (event) => EVENTS[event.kind] ?? event.kind },
      { title: t("Broker group"), cell: (event) => event.brokerName },
      { title: t("Details"), cell: details },
    ]),
    groups.length > 0 &&
      table(groups, [
        { title: t("Consumer group"), cell: (row) => link("group", row.group) },
        { title: t("State"), cell: (row) => badge(...(STATES[row.state] ?? [row.state, "plain"])) },
        { title: t("Failures"), class: "number", cell: failures },
        { title: t("Reason"), cell: (row) => row.reason || UNKNOWN },
      ]),
    hiddenGroups > 0 &&
      h(
        "p",
        { class: "muted padded" },
        t("Consumer groups that you may not see: {count}", { count: hiddenGroups }),
      ),
  );
}

/** @param {import("./types").MessageHistory["groups"][number]} row */
function failures({ attempts, hasLocalRetries }) {
  if (!hasLocalRetries) return count(attempts);
  return attempts > 0 ? `≥ ${count(attempts)}` : t("Unknown");
}

/** @param {import("./types").MessageHistory["events"][number]} event */
function details({ group, queueId, queueOffset = 0, attempts, dueMs }) {
  const parts = [
    group,
    typeof queueId === "number" &&
      t("queue {queue}, offset {offset}", { queue: queueId, offset: queueOffset }),
    attempts && t("attempt {count}", { count: attempts }),
    dueMs && t("due {time}", { time: dateTime(dueMs) }),
  ];
  return parts.filter(Boolean).join(", ") || UNKNOWN;
}
