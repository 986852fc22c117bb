// The quotas of the cluster, and who is throttled.

import { badge, h, pageHeader } from "../dom.js";
import { bytes, count, UNKNOWN } from "../format.js";
import { list } from "../list.js";

/** @typedef {import("../types").QuotaRow} QuotaRow */

const KINDS = { user: "User", topic: "Topic", group: "Consumer group" };
const ACTIVITIES = { send: "Sends", consume: "Reads", coldRead: "Cold reads" };
/** Throttling counts as current for this long. */
const CURRENT_MS = 10_000;

/** @param {import("../types").Visit} visit */
export function quotasPage(visit) {
  const quotas = list(visit, {
    path: "quotas",
    noun: "quotas",
    hint: "Set a quota with mqadmin updateQuota.",
    sort: "throttled",
    columns: [
      { title: "Name", sort: "name", cell: (row) => h("b", {}, row.name === "*" ? "* (default)" : row.name) },
      { title: "Kind", class: "nowrap", cell: (row) => KINDS[row.kind] },
      { title: "Send quota", cell: ({ rates }) => quota(rates.sendRate, rates.sendByteRate) },
      { title: "Consume quota", cell: ({ rates }) => quota(rates.consumeRate, rates.consumeByteRate) },
      { title: "Throttled", sort: "throttled", cell: throttled },
      { title: "Broker group", class: "nowrap", cell: (row) => row.brokerName },
    ],
  });
  return [pageHeader("Quotas", "Change quotas with mqadmin."), quotas.element];
}

/**
 * @param {import("../types").QuotaRate} messages
 * @param {import("../types").QuotaRate} size
 */
function quota(messages, size) {
  const parts = [
    messages && `${messages === "unlimited" ? messages : count(messages)} msg/s`,
    size && (size === "unlimited" ? "unlimited bytes/s" : `${bytes(size)}/s`),
  ];
  return parts.filter(Boolean).join(", ") || UNKNOWN;
}

/** @param {QuotaRow} row */
function throttled(row) {
  const lines = row.throttled.map(({ activity, delayed, rejected, dropped, lastAgoMs }) =>
    h(
      "li",
      {},
      lastAgoMs < CURRENT_MS
        ? badge("Now", rejected + dropped > 0 ? "bad" : "warn")
        : badge(`${count(Math.round(lastAgoMs / 1000))} s ago`),
      ` ${ACTIVITIES[activity]}: ${count(delayed)} delayed, ${count(rejected)} rejected`,
      dropped > 0 && `, ${count(dropped)} dropped`,
    ),
  );
  return lines.length > 0 ? h("ul", { class: "permissions" }, ...lines) : "No";
}
