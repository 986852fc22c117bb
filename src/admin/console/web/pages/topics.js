// The list of topics, the page of one topic, and topic creation.

import { get, post } from "../api.js";
import { chart, record, sparkline } from "../chart.js";
import { confirmAction } from "../dialog.js";
import { badge, button, card, empty, field, h, href, link, pageHeader, tiles } from "../dom.js";
import { count, dateTime, names, rate, sum } from "../format.js";
import { list } from "../list.js";
import { panel } from "../panel.js";
import { table } from "../table.js";
import { sendMessage } from "./messages.js";

/** By the read (4) and write (2) bits of `perm`. @type {Record<number, string>} */
const ACCESS = { 0: "None", 2: "Write only", 4: "Read only", 6: "Read and write" };

/** @param {import("../types").Visit} visit */
export function topicsPage(visit) {
  const topics = list(visit, {
    path: "topics",
    noun: "topics",
    hint: "Create a topic, or send a message with a producer.",
    hasSystemItems: true,
    detailPage: "topic",
    columns: [
      {
        title: "Topic",
        sort: "name",
        cell: (row) => h("span", {}, link("topic", row.name), " ", row.system && badge("System")),
      },
      { title: "Broker groups", cell: (row) => names(row.brokerNames) },
      { title: "Access", class: "nowrap", cell: (row) => ACCESS[row.perm & 6] },
      { title: "Queues", class: "number", cell: (row) => count(row.queues) },
      { title: "Messages", class: "number", sort: "messages", cell: (row) => count(row.messages) },
      {
        title: "Sent (msg/s)",
        class: "number",
        sort: "sendRate",
        cell: (row) =>
          h("span", {}, sparkline(record(`topics ${row.name}`, [row.sendRate ?? 0])), rate(row.sendRate)),
      },
    ],
  });
  const create = button("Create topic", () => createTopic(topics.refresh), { class: "primary" });
  return [pageHeader("Topics", "Rates are averages over the last minute.", create), topics.element];
}

/** @param {import("../types").Visit} visit */
export function topicPage({ parameters, signal }) {
  const name = parameters.get("name") ?? "";
  const details = panel({
    signal,
    intervalMs: 2000,
    load: () => get("topic", { name }),
    render({ sendRate, queues, groups }) {
      const consumeRate = sum(groups.map((group) => group.consumeRate));
      return [
        tiles([
          ["Stored messages", count(sum(queues.map((queue) => queue.maxOffset - queue.minOffset)))],
          ["Queues", count(queues.length)],
          ["Consumer groups", count(groups.length)],
          ["Total lag", count(sum(groups.map((group) => group.lag)))],
        ]),
        chart("Throughput (msg/s)", ["Sent", "Consumed"], record(`topic ${name}`, [sendRate, consumeRate])),
        card(
          "Consumer groups",
          groups.length === 0
            ? empty("No consumers", "No group subscribes to this topic or has offsets in it.")
            : table(groups, [
                { title: "Group", cell: (group) => link("group", group.name) },
                { title: "Lag", class: "number", cell: (group) => count(group.lag) },
                { title: "Consumed (msg/s)", class: "number", cell: (group) => rate(group.consumeRate) },
              ]),
        ),
        card(
          "Queues",
          table(queues, [
            { title: "Broker group", cell: (queue) => queue.brokerName },
            { title: "Queue", class: "number", cell: (queue) => String(queue.queueId) },
            { title: "Min offset", class: "number", cell: (queue) => count(queue.minOffset) },
            { title: "Max offset", class: "number", cell: (queue) => count(queue.maxOffset) },
            { title: "Last message", class: "number", cell: (queue) => dateTime(queue.lastStoredAt) },
          ]),
        ),
      ];
    },
  });
  const browse = h("a", { class: "button", href: href("messages", { topic: name }) }, "Browse messages");
  const send = button("Send message", () => sendMessage(name, details.refresh), { class: "primary" });
  return [pageHeader(name, "Topic", browse, send), details.element];
}

/** @param {() => void} done */
function createTopic(done) {
  const name = h("input", { required: true, maxlength: 127, spellcheck: "false" });
  const queues = h("input", { required: true, type: "number", min: 1, max: 1024, value: 8 });
  const cluster = h("input", { placeholder: "Needed only if there are several" });
  confirmAction({
    title: "Create topic",
    effect: "The topic is created on every broker group of the cluster.",
    fields: [field("Name", name), field("Queues per broker group", queues), field("Cluster", cluster)],
    confirm: "Create",
    async run() {
      const topic = {
        name: name.value.trim(),
        queues: queues.valueAsNumber,
        cluster: cluster.value.trim() || null,
      };
      const { brokerNames } = await post("topics", topic);
      done();
      return `Created ${topic.name} on ${names(brokerNames)}`;
    },
  });
}
