// The quotas of the cluster, who is throttled, and the dialogs that change quotas.

import { post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, button, field, h, pageHeader, rowActions, select } from "../dom.js";
import { clusterField } from "../form.js";
import { bytes, count, duration, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { list } from "../list.js";

/** @typedef {import("../types").QuotaRow} QuotaRow */

const KINDS = { user: t("User"), topic: t("Topic"), group: t("Consumer group") };
const ACTIVITIES = { send: t("Sends"), consume: t("Reads"), coldRead: t("Cold reads") };
/** @type {[keyof QuotaRow["rates"], string][]} */
const RATES = [
  ["sendRate", t("Messages sent per second")],
  ["sendByteRate", t("Bytes sent per second")],
  ["consumeRate", t("Messages consumed per second")],
  ["consumeByteRate", t("Bytes consumed per second")],
];
/** Throttling counts as current for this long. */
const CURRENT_MS = 10_000;

/** @param {import("../types").Visit} visit */
export function quotasPage(visit) {
  const refresh = () => void quotas.refresh();
  /** @type {ReturnType<typeof list>} */
  const quotas = list(visit, {
    path: "quotas",
    texts: {
      search: t("Search quotas"),
      none: t("No quotas"),
      hint: t("A quota limits the throughput of a user, topic or consumer group."),
    },
    sort: "throttled",
    columns: [
      {
        title: t("Name"),
        sort: "name",
        cell: (row) => h("b", {}, row.name === "*" ? `* ${t("(default)")}` : row.name),
      },
      { title: t("Kind"), class: "nowrap", cell: (row) => KINDS[row.kind] },
      { title: t("Send quota"), cell: ({ rates }) => quota(rates.sendRate, rates.sendByteRate) },
      { title: t("Consume quota"), cell: ({ rates }) => quota(rates.consumeRate, rates.consumeByteRate) },
      { title: t("Throttled"), sort: "throttled", cell: throttled },
      { title: t("Broker group"), class: "nowrap", cell: (row) => row.brokerName },
      {
        title: t("Actions"),
        class: "number",
        cell: ({ kind, name, rates }) =>
          rowActions({ kind, name, rates }, [
            [t("Edit"), () => setQuota({ kind, name, rates }, refresh)],
            Object.keys(rates).length > 0 && [t("Delete"), () => deleteQuota(kind, name, refresh)],
          ]),
      },
    ],
  });
  const create = button(t("Set quota"), () => setQuota(undefined, refresh), { class: "primary" });
  return [
    pageHeader(t("Quotas"), t("Each broker group enforces the rates separately."), create),
    quotas.element,
  ];
}

/**
 * @param {import("../types").QuotaRate} messages
 * @param {import("../types").QuotaRate} size
 */
function quota(messages, size) {
  const parts = [
    messages &&
      (messages === "unlimited" ? t("unlimited msg/s") : t("{count} msg/s", { count: count(messages) })),
    size && (size === "unlimited" ? t("unlimited bytes/s") : `${bytes(size)}/s`),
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
        ? badge(t("Now"), rejected + dropped > 0 ? "bad" : "warn")
        : badge(t("{duration} ago", { duration: duration(lastAgoMs) })),
      " ",
      t("{activity}: {delayed} delayed, {rejected} rejected", {
        activity: ACTIVITIES[activity],
        delayed: count(delayed),
        rejected: count(rejected),
      }),
      dropped > 0 && t(", {count} dropped", { count: count(dropped) }),
    ),
  );
  return lines.length > 0 ? h("ul", { class: "permissions" }, ...lines) : t("No");
}

/**
 * @param {Pick<QuotaRow, "kind" | "name" | "rates"> | undefined} old
 * @param {() => void} done
 */
function setQuota(old, done) {
  const kind = select(Object.entries(KINDS), old?.kind ?? "topic");
  const name = h("input", {
    required: true,
    value: old?.name,
    placeholder: t("A name, or * for the default"),
  });
  kind.disabled = name.disabled = old !== undefined;
  const rates = RATES.map(([key, label]) => {
    const placeholder = t("A number, or unlimited");
    const input = h("input", { value: old?.rates[key], pattern: "[1-9][0-9]*|unlimited", placeholder });
    return { key, input, element: field(label, input) };
  });
  // A consumer group does not send.
  function showRates() {
    for (const { key, input, element } of rates)
      element.hidden = input.disabled = kind.value === "group" && key.startsWith("send");
  }
  kind.addEventListener("change", showRates);
  showRates();
  const cluster = clusterField();
  confirmAction({
    title: t("Set quota"),
    effect: t(
      "Brokers delay or reject requests above a rate. Without a rate of its own, the default applies.",
    ),
    fields: [
      field(t("Kind"), kind),
      field(t("Name"), name),
      ...rates.map(({ element }) => element),
      cluster.element,
    ],
    confirm: t("Save"),
    async run() {
      // Only a rate that the dialog has shown is removed by a blank field.
      const given = rates.filter(({ key, input }) => !input.disabled && (input.value || old?.rates[key]));
      if (given.length === 0) throw new Error(t("Enter at least one rate."));
      const values = Object.fromEntries(given.map(({ key, input }) => [key, input.value || "default"]));
      const subject = { kind: kind.value, name: name.value.trim() };
      await post("quotas", { ...subject, ...values, cluster: cluster.value() }).finally(done);
      return t("Saved {name}", subject);
    },
  });
}

/**
 * @param {QuotaRow["kind"]} kind
 * @param {string} name
 * @param {() => void} done
 */
function deleteQuota(kind, name, done) {
  const cluster = clusterField();
  confirmAction({
    title: t("Delete the quota of {name}", { name }),
    effect: t("Its rates are removed from every broker group of the cluster."),
    fields: [cluster.element],
    confirm: t("Delete"),
    isDisruptive: true,
    async run() {
      const rates = Object.fromEntries(RATES.map(([key]) => [key, "default"]));
      await post("quotas", { kind, name, ...rates, cluster: cluster.value() }).finally(done);
      return t("Deleted the quota of {name}", { name });
    },
  });
}
