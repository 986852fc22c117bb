// Why a consumer group lags, and the actions on a blocked or paused group.

import { get, post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, card, field, h, href, link, rowActions, select } from "../dom.js";
import { count, names, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { contentColumns } from "../message-view.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** @typedef {import("../types").QueueLag} QueueLag */

/** @type {Record<string, [string, import("../dom.js").Tone]>} */
const CAUSES = {
  BLOCKED: [t("Blocked"), "bad"],
  STALLED: [t("Stalled"), "bad"],
  REFUSED: [t("Rejected"), "bad"],
  STALE_LOCK: [t("Stale lock"), "warn"],
  DIFFERING_SUBSCRIPTIONS: [t("Differing subscriptions"), "bad"],
  UNREAD: [t("Not read"), "bad"],
  NO_CONSUMER: [t("No consumer"), "warn"],
  PAUSED: [t("Paused"), "warn"],
  THROTTLED: [t("Throttled"), "warn"],
  RETRYING: [t("Retrying"), "plain"],
  SLOW: [t("Too slow"), "warn"],
  UNKNOWN: [t("Unknown"), "plain"],
  FILTERED: [t("Filtered"), "plain"],
};

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
export function lagPanel(name, signal) {
  const causes = panel({
    signal,
    intervalMs: 2000,
    load: () => get("group/lag", { name }),
    /** @returns {import("../dom.js").Child[]} */
    render({ queues, filters, refusals, broadcasts }) {
      const explained = queues.filter((queue) => queue.cause !== "RECENT");
      return [
        explained.length > 0 && causesCard(explained, causes.refresh),
        broadcasts &&
          h(
            "div",
            { class: "notice" },
            t("The consumers broadcast and keep their own offsets, so their lag is unknown."),
          ),
        refusals.length > 0 && refusalsCard(refusals),
        filters.length > 0 && filtersCard(filters),
      ];
    },
  });
  return causes;
}

/**
 * @param {QueueLag[]} queues
 * @param {() => void} done
 */
function causesCard(queues, done) {
  const actions = (/** @type {QueueLag} */ queue) =>
    queue.blocking &&
    rowActions(
      [queue.topic, queue.brokerName, queue.queueId, queue.blocking],
      [
        [t("Make dead letter"), () => skip(queue, true, done)],
        [t("Skip"), () => skip(queue, false, done)],
      ],
    );
  const message = (/** @type {QueueLag} */ { topic, subscribedTopic, blocking, suspects }) => {
    const id = (blocking ?? suspects)?.offsetMsgId;
    return (
      id &&
      h(
        "a",
        { href: href("messages", { topic: storedIn(topic, subscribedTopic), id }) },
        t("Show the message"),
      )
    );
  };
  const cause = (/** @type {QueueLag} */ queue) =>
    queue.isWatching ? badge(t("Watching…")) : badge(...(CAUSES[queue.cause] ?? [queue.cause, "plain"]));
  return card(
    t("Why it lags"),
    table(queues, [
      { title: t("Topic"), cell: (queue) => link("topic", queue.topic) },
      { title: t("Broker group"), class: "nowrap", cell: (queue) => queue.brokerName },
      { title: t("Queue"), class: "number", cell: (queue) => String(queue.queueId) },
      { title: t("Lag"), class: "number", cell: (queue) => count(queue.lag) },
      { title: t("Cause"), cell: cause },
      { title: t("Reason"), cell: (queue) => h("span", {}, queue.reason, " ", message(queue)) },
      { title: t("Actions"), class: "number", cell: actions },
    ]),
  );
}

/**
 * A message of a lite topic is stored in its parent.
 * @param {string} topic
 * @param {string | null} subscribed
 */
function storedIn(topic, subscribed) {
  return topic.startsWith("%LMQ%") ? (subscribed ?? topic) : topic;
}

/** @param {import("../types").Refusal[]} refusals */
function refusalsCard(refusals) {
  return card(
    t("Recently rejected requests"),
    table(refusals, [
      { title: t("Request"), class: "mono nowrap", cell: ({ request }) => request },
      { title: t("User"), cell: ({ user }) => user ?? UNKNOWN },
      { title: t("Topic"), cell: ({ topic }) => topic ?? UNKNOWN },
      { title: t("Address"), class: "mono nowrap", cell: ({ address }) => address },
      { title: t("Reason"), cell: ({ reason }) => reason },
      { title: t("Times"), class: "number", cell: (refusal) => count(refusal.count) },
    ]),
  );
}

/** @param {import("../types").MemberFilter[]} filters */
function filtersCard(filters) {
  return card(
    t("Differing subscriptions"),
    h("p", { class: "muted padded" }, t("Each member skips or holds messages that another one wants.")),
    table(filters, [
      { title: t("Topic"), cell: ({ topic }) => link("topic", topic) },
      { title: t("Filter"), class: "mono", cell: ({ expression }) => expression ?? t("Not subscribed") },
      { title: t("Clients"), cell: ({ clientIds }) => names(clientIds) },
    ]),
  );
}

/**
 * @param {QueueLag} queue
 * @param {boolean} deadLetter
 * @param {() => void} done
 */
function skip({ group, topic, subscribedTopic, brokerName, queueId, blocking }, deadLetter, done) {
  const preview = panel({
    signal: new AbortController().signal,
    load: () => get("messages", { topic: storedIn(topic, subscribedTopic), id: blocking?.offsetMsgId }),
    render: ({ items }) => [table(items, [...contentColumns].reverse())],
  });
  const effect = deadLetter
    ? t("The group continues after this message, which you can redeliver later.")
    : t("The group continues after this message, and never receives it again.");
  const restart = blocking?.needsRestart ? t("Then restart its consumer, which keeps working on it.") : "";
  confirmAction({
    title: deadLetter ? t("Make dead letter") : t("Skip"),
    effect: `${effect} ${t("Later messages of the queue can be repeated.")} ${restart}`,
    fields: [preview.element],
    confirm: deadLetter ? t("Make dead letter") : t("Skip"),
    isDisruptive: true,
    async run() {
      const offset = blocking?.queueOffset;
      await post("group/skip-message", { group, topic, brokerName, queueId, offset, deadLetter }).finally(
        done,
      );
      return t("{group} continues after the message", { group });
    },
  });
}

/**
 * @param {string} group
 * @param {string[]} topics
 * @param {() => void} done
 */
export function pauseOrResume(group, topics, done) {
  const topic = select(topics.map((name) => [name, name]));
  const action = select([
    ["pause", t("Pause")],
    ["resume", t("Resume")],
  ]);
  confirmAction({
    title: t("Pause or resume"),
    effect: t(
      "Consumers receive no messages and no retries of a paused topic, and no errors. Retries of other topics can wait behind those.",
    ),
    fields: [field(t("Topic"), topic), field(t("Action"), action)],
    confirm: t("Apply"),
    async run() {
      const paused = action.value === "pause";
      const { fetched } = await post("group/pause", { group, topic: topic.value, paused }).finally(done);
      const values = { topic: topic.value, count: count(fetched) };
      if (!paused) return t("Resumed {topic}", values);
      if (fetched === null)
        return t("Paused {topic}. Consumers still process what they have fetched.", values);
      return fetched > 0
        ? t("Paused {topic}. Consumers still process {count} fetched messages.", values)
        : t("Paused {topic}", values);
    },
  });
}
