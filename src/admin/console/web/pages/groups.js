// The list of consumer groups, the page of one group, and offset resets.

import { get, post } from "../api.js";
import { chart, record } from "../chart.js";
import { confirmAction } from "../dialog.js";
import { button, card, empty, field, h, href, link, pageHeader, select, tiles } from "../dom.js";
import { count, counted, dateTime, names, rate } from "../format.js";
import { list } from "../list.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** @param {import("../types").Visit} visit */
export function groupsPage(visit) {
  const groups = list(visit, {
    path: "groups",
    noun: "consumer groups",
    hint: "A group appears when its first consumer connects.",
    sort: "lag",
    hasSystemItems: true,
    detailPage: "group",
    columns: [
      { title: "Group", sort: "name", cell: (group) => link("group", group.name) },
      { title: "Topics", cell: (group) => names(group.topics) },
      { title: "Lag", class: "number", sort: "lag", cell: (group) => count(group.lag) },
      {
        title: "Consumed (msg/s)",
        class: "number",
        sort: "consumeRate",
        cell: (group) => rate(group.consumeRate),
      },
    ],
  });
  return [
    pageHeader("Consumer groups", "Lag is the number of messages after a group's committed offsets."),
    groups.element,
  ];
}

/** @param {import("../types").Visit} visit */
export function groupPage({ parameters, signal }) {
  const name = parameters.get("name") ?? "";
  /** @type {string[]} */
  let topics = [];
  const reset = button("Reset offsets", () => resetOffsets(name, topics, details.refresh), {
    class: "primary",
    disabled: true,
  });
  const details = panel({
    signal,
    intervalMs: 2000,
    load: () => get("group", { name }),
    render({ lag, consumeRate, queues, clients }) {
      topics = [...new Set(queues.map((queue) => queue.topic))];
      reset.disabled = topics.length === 0;
      return [
        tiles([
          ["Lag", count(lag)],
          ["Consumed (msg/s)", rate(consumeRate)],
          ["Connected clients", count(clients.length)],
          ["Queues", count(queues.length)],
        ]),
        chart("Lag (messages)", ["Lag"], record(`group ${name}`, [lag])),
        card(
          "Queues",
          queues.length === 0
            ? empty("No offsets", "The group does not exist, or has not committed an offset yet.")
            : table(queues, [
                { title: "Topic", cell: (queue) => link("topic", queue.topic) },
                { title: "Broker group", cell: (queue) => queue.brokerName },
                { title: "Queue", class: "number", cell: (queue) => String(queue.queueId) },
                { title: "Committed", class: "number", cell: (queue) => count(queue.consumerOffset) },
                { title: "Max offset", class: "number", cell: (queue) => count(queue.maxOffset) },
                { title: "Lag", class: "number", cell: (queue) => count(queue.lag) },
                {
                  title: "Consumed up to",
                  class: "number",
                  cell: (queue) => dateTime(queue.lastConsumedStoredAt),
                },
              ]),
        ),
        card(
          "Clients",
          clients.length === 0
            ? empty("No clients", "No consumer of this group is connected.")
            : table(clients, [
                { title: "Client ID", cell: (client) => client.id },
                { title: "Address", class: "mono", cell: (client) => client.address },
                { title: "Language", cell: (client) => client.language },
                { title: "Version", cell: (client) => client.version },
              ]),
        ),
      ];
    },
  });
  const deadLetters = h("a", { class: "button", href: href("dead-letters", { name }) }, "Dead letters");
  return [pageHeader(name, "Consumer group", deadLetters, reset), details.element];
}

/**
 * @param {string} group
 * @param {string[]} topics
 * @param {() => void} done
 */
function resetOffsets(group, topics, done) {
  const topic = select(topics.map((name) => [name, name]));
  const position = select([
    ["time", "A point in time"],
    ["earliest", "The oldest message (consume everything again)"],
    ["latest", "The end (skip all unconsumed messages)"],
  ]);
  const time = h("input", { type: "datetime-local", step: 1, required: true });
  const timeField = field("Time", time);
  position.addEventListener("change", () => {
    time.disabled = position.value !== "time";
    timeField.hidden = time.disabled;
  });
  confirmAction({
    title: `Reset offsets of ${group}`,
    effect:
      "The group continues at the new position in every queue of the topic. It repeats or skips the messages in between.",
    fields: [field("Topic", topic), field("Continue at", position), timeField],
    confirm: "Reset",
    isDisruptive: true,
    async run() {
      const to = position.value === "time" ? new Date(time.value).getTime() : position.value;
      const { queues } = await post("group/reset-offsets", { group, topic: topic.value, to });
      done();
      return `Reset ${group} in ${counted(queues.length, "queue")} of ${topic.value}`;
    },
  });
}
