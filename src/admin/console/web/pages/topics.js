// The list of topics, and the page of one topic.

import { get } from "../api.js";
import { chart, record, sparkline } from "../chart.js";
import { badge, button, card, empty, h, href, link, pageHeader, tiles } from "../dom.js";
import { bytes, count, dateTime, names, partialCount, rate, sum } from "../format.js";
import { t } from "../i18n.js";
import { list } from "../list.js";
import { panel } from "../panel.js";
import { table } from "../table.js";
import { liteTopicsCard } from "./lite-topics.js";
import { sendMessage } from "./messages.js";
import { ACCESS, configCard, configureTopic, createTopic, deleteTopic, typeName } from "./topic-config.js";

/** @param {import("../types").Visit} visit */
export function topicsPage(visit) {
  const topics = list(visit, {
    path: "topics",
    texts: {
      search: t("Search topics"),
      none: t("No topics"),
      hint: t("Create a topic, or send a message with a producer."),
      system: t("Show system topics"),
    },
    detail: { page: "topic", label: t("Open a topic by name") },
    columns: [
      {
        title: t("Topic"),
        sort: "name",
        cell: (row) => h("span", {}, link("topic", row.name), " ", row.system && badge(t("System"))),
      },
      { title: t("Message type"), class: "nowrap", cell: (row) => typeName(row.messageType) },
      { title: t("Broker groups"), cell: (row) => names(row.brokerNames) },
      { title: t("Access"), class: "nowrap", cell: (row) => ACCESS[row.perm & 6] },
      { title: t("Queues"), class: "number", cell: (row) => count(row.queues) },
      { title: t("Messages"), class: "number", sort: "messages", cell: (row) => count(row.messages) },
      {
        title: t("Sent (msg/s)"),
        class: "number",
        sort: "sendRate",
        cell: (row) =>
          h("span", {}, sparkline(record(`topics ${row.name}`, [row.sendRate ?? 0])), rate(row.sendRate)),
      },
    ],
  });
  const create = button(t("Create topic"), () => createTopic(topics.refresh), { class: "primary" });
  return [pageHeader(t("Topics"), t("Rates are averages over the last minute."), create), topics.element];
}

/** @param {import("../types").Visit} visit */
export function topicPage({ parameters, signal }) {
  const name = parameters.get("name") ?? "";
  /** @type {import("../types").TopicConfig[]} */
  let configs = [];
  const configure = button(t("Configure"), () => configureTopic(name, configs, details.refresh), {
    disabled: true,
  });
  const lite = h("div", { hidden: true });
  const details = panel({
    signal,
    intervalMs: 2000,
    async load() {
      // Apache RocketMQ 4 does not return the configuration of one topic.
      const [topic, config] = await Promise.all([
        get("topic", { name }),
        get("topic/config", { name }).catch(() => null),
      ]);
      return { ...topic, config };
    },
    render({ sendRate, size, queues, groups, config, isPartial }) {
      configs = config?.configs ?? [];
      configure.disabled = configs.length === 0;
      lite.hidden = configs.every((config) => config.messageType !== "LITE");
      if (!lite.hidden && !lite.firstChild) lite.append(liteTopicsCard(name, signal));
      const consumeRate = sum(groups.map((group) => group.consumeRate));
      /** @type {[string, string][]} */
      const sizes = [];
      if (size) sizes.push([t("Local size (estimated)"), bytes(size.localBytes)]);
      if (size?.tieredBytes) sizes.push([t("Tiered size"), bytes(size.tieredBytes)]);
      return [
        tiles([
          [
            t("Stored messages"),
            partialCount(sum(queues.map((queue) => queue.maxOffset - queue.minOffset)), isPartial),
          ],
          ...sizes,
          [t("Queues"), count(queues.length)],
          [t("Consumer groups"), count(groups.length)],
          [
            t("Total lag"),
            partialCount(
              sum(groups.map((group) => group.lag)),
              isPartial || groups.some((group) => group.lag === null),
            ),
          ],
        ]),
        chart(
          t("Throughput (msg/s)"),
          [t("Sent"), t("Delivered")],
          record(`topic ${name}`, [sendRate, consumeRate]),
        ),
        card(
          t("Consumer groups"),
          groups.length === 0
            ? empty(t("No consumers"), t("No group subscribes to this topic or has offsets in it."))
            : table(groups, [
                { title: t("Group"), cell: (group) => link("group", group.name) },
                { title: t("Lag"), class: "number", cell: (group) => count(group.lag) },
                { title: t("Delivered (msg/s)"), class: "number", cell: (group) => rate(group.consumeRate) },
              ]),
        ),
        configs.length > 0 && configCard(configs),
        card(
          t("Queues"),
          table(queues, [
            { title: t("Broker group"), cell: (queue) => queue.brokerName },
            { title: t("Queue"), class: "number", cell: (queue) => String(queue.queueId) },
            { title: t("Min offset"), class: "number", cell: (queue) => count(queue.minOffset) },
            { title: t("Max offset"), class: "number", cell: (queue) => count(queue.maxOffset) },
            { title: t("Last message"), class: "number", cell: (queue) => dateTime(queue.lastStoredAt) },
          ]),
        ),
      ];
    },
  });
  const browse = h("a", { class: "button", href: href("messages", { topic: name }) }, t("Browse messages"));
  const send = button(t("Send message"), () => sendMessage(name, details.refresh), { class: "primary" });
  const remove = button(t("Delete"), () => deleteTopic(name, configs[0]?.cluster, signal), {
    class: "destructive",
  });
  return [pageHeader(name, t("Topic"), browse, configure, remove, send), details.element, lite];
}
