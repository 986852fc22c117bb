// The list of consumer groups, and the page of one group.

import { describe, get } from "../api.js";
import { chart, record } from "../chart.js";
import { badge, button, card, empty, h, href, link, pageHeader, tiles } from "../dom.js";
import { count, dateTime, duration, names, partialCount, rate, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { list } from "../list.js";
import { panel } from "../panel.js";
import { table } from "../table.js";
import { configureGroup, createGroup, deleteGroup, resetOffsets } from "./group-config.js";
import { lagPanel, pauseOrResume } from "./group-lag.js";
import { ALL_LITE_TOPICS, liteLagPanel } from "./lite-topics.js";

/** @typedef {import("../types").Group} Group */
/** @typedef {import("../types").Reader} Reader */

/** Each client has to report its queues, so they are refreshed less often than the lag. */
const READERS_REFRESH_MS = 10_000;

/** @param {import("../types").Visit} visit */
export function groupsPage(visit) {
  const groups = list(visit, {
    path: "groups",
    texts: {
      search: t("Search consumer groups"),
      none: t("No consumer groups"),
      hint: t("Create a group, or connect a consumer."),
      system: t("Show system consumer groups"),
    },
    sort: "lag",
    detail: { page: "group", label: t("Open a group by name") },
    columns: [
      {
        title: t("Group"),
        sort: "name",
        cell: ({ name, paused }) =>
          h(
            "span",
            { title: paused.join(", ") },
            link("group", name),
            " ",
            paused.length > 0 && badge(t("Paused"), "warn"),
          ),
      },
      { title: t("Topics"), cell: (group) => names(group.topics) },
      {
        title: t("Lag"),
        class: "number",
        sort: "lag",
        cell: (group) => partialCount(group.lag, group.isPartial),
      },
      { title: t("Age of lag"), class: "number", sort: "lagAgeMs", cell: lagAge },
      {
        title: t("Clients"),
        class: "number",
        cell: ({ clients, lag }) => (clients === 0 && lag > 0 ? badge(t("Offline"), "bad") : count(clients)),
      },
      {
        title: t("Delivered (msg/s)"),
        class: "number",
        sort: "consumeRate",
        cell: (group) => rate(group.consumeRate),
      },
    ],
  });
  const create = button(t("Create consumer group"), () => createGroup(groups.refresh), { class: "primary" });
  const subtitle = t(
    "Lag is the number of messages after a group's committed offsets. Its age is that of the oldest.",
  );
  return [pageHeader(t("Consumer groups"), subtitle, create), groups.element];
}

/** @param {{ lag: number, lagAgeMs: number | null }} progress */
function lagAge({ lag, lagAgeMs }) {
  return lag > 0 ? duration(lagAgeMs) : UNKNOWN;
}

/** @param {import("../types").Visit} visit */
export function groupPage({ parameters, signal }) {
  const name = parameters.get("name") ?? "";
  /** @type {string[]} */
  let topics = [];
  /** @type {Reader[]} */
  let readers = [];
  let readersDueAt = 0;

  /** Runs in the background, because a client that does not respond delays it. @param {Group["clients"]} clients */
  async function loadReaders(clients) {
    readersDueAt = Infinity;
    readers = await get("group/readers", { name }).then(
      (response) => response.readers,
      (error) => clients.map(({ id }) => ({ id, queues: [], sharedTopics: [], error: describe(error) })),
    );
    readersDueAt = Date.now() + READERS_REFRESH_MS;
    if (!signal.aborted) details.refresh();
  }

  const reset = button(t("Reset offsets"), () => resetOffsets(name, topics, details.refresh), {
    class: "primary",
    disabled: true,
  });
  const causes = lagPanel(name, signal);
  const pause = button(t("Pause or resume"), () => pauseOrResume(name, topics, causes.refresh), {
    disabled: true,
  });
  const lite = h("div", { hidden: true });
  const details = panel({
    signal,
    intervalMs: 2000,
    load: () => get("group", { name }),
    render(group) {
      const { lag, consumeRate, queues, clients, subscriptions } = group;
      topics = [...new Set(queues.map((queue) => queue.topic))];
      const parent = queues.find((queue) => queue.queueId === ALL_LITE_TOPICS)?.topic;
      lite.hidden = parent === undefined;
      if (parent && !lite.firstChild) lite.append(liteLagPanel(name, parent, signal));
      pause.disabled = topics.length === 0;
      // A reset does not reach lite topics.
      reset.disabled = pause.disabled || !lite.hidden;
      if (clients.length > 0 && Date.now() >= readersDueAt) loadReaders(clients);
      const connected = readers.filter((reader) => clients.some((client) => client.id === reader.id));
      return [
        tiles([
          [t("Lag"), partialCount(lag, group.isPartial)],
          [t("Age of lag"), lagAge(group)],
          [t("Delivered (msg/s)"), rate(consumeRate)],
          [t("Connected clients"), count(clients.length)],
          [t("Queues"), count(queues.length)],
        ]),
        chart(t("Lag (messages)"), [t("Lag")], record(`group ${name}`, [lag])),
        queuesCard(queues, connected),
        clientsCard(clients, connected),
        subscriptions.length > 0 &&
          card(
            t("Subscriptions"),
            table(subscriptions, [
              { title: t("Topic"), cell: ({ topic }) => link("topic", topic) },
              { title: t("Filter"), class: "mono", cell: ({ expression }) => expression ?? "*" },
            ]),
          ),
      ];
    },
  });
  const actions = [
    h("a", { class: "button", href: href("dead-letters", { name }) }, t("Dead letters")),
    button(t("Configure"), () => configureGroup(name, signal)),
    pause,
    button(t("Delete"), () => deleteGroup(name, signal), { class: "destructive" }),
    reset,
  ];
  return [pageHeader(name, t("Consumer group"), ...actions), causes.element, details.element, lite];
}

/**
 * @param {Group["queues"]} queues
 * @param {Reader[]} readers
 */
function queuesCard(queues, readers) {
  const key = (/** @type {import("../types").Queue} */ queue) =>
    `${queue.topic} ${queue.brokerName} ${queue.queueId}`;
  /** @type {Map<string, string[]>} */
  const owners = new Map();
  for (const { id, queues } of readers)
    for (const queue of queues) owners.set(key(queue), [...(owners.get(key(queue)) ?? []), id]);
  const shared = new Set(readers.flatMap((reader) => reader.sharedTopics));
  const readBy = (/** @type {import("../types").Queue} */ queue) =>
    shared.has(queue.topic) && !owners.has(key(queue))
      ? t("Shared (POP)")
      : names(owners.get(key(queue)) ?? []);
  return card(
    t("Queues"),
    queues.length === 0
      ? empty(t("No offsets"), t("The group does not exist, or has not committed an offset yet."))
      : table(queues, [
          { title: t("Topic"), cell: (queue) => link("topic", queue.topic) },
          { title: t("Broker group"), cell: (queue) => queue.brokerName },
          {
            title: t("Queue"),
            class: "number",
            cell: ({ queueId }) => (queueId === ALL_LITE_TOPICS ? t("Lite topics") : String(queueId)),
          },
          { title: t("Read by"), class: "roomy", cell: readBy },
          { title: t("Committed"), class: "number", cell: (queue) => count(queue.consumerOffset) },
          { title: t("Max offset"), class: "number", cell: (queue) => count(queue.maxOffset) },
          { title: t("Lag"), class: "number", cell: (queue) => count(queue.lag) },
          { title: t("Age of lag"), class: "number", cell: lagAge },
          {
            title: t("Consumed up to"),
            class: "number",
            cell: (queue) => dateTime(queue.lastConsumedStoredAt),
          },
        ]),
  );
}

/**
 * @param {Group["clients"]} clients
 * @param {Reader[]} readers
 */
function clientsCard(clients, readers) {
  const queues = (/** @type {{ id: string }} */ client) => {
    const reader = readers.find(({ id }) => id === client.id);
    if (reader?.error) return h("span", { title: reader.error }, badge(t("Not reported"), "warn"));
    return reader?.sharedTopics.length ? t("Shared (POP)") : count(reader?.queues.length);
  };
  return card(
    t("Clients"),
    clients.length === 0
      ? empty(t("No clients"), t("No consumer of this group is connected."))
      : table(clients, [
          { title: t("Client ID"), class: "roomy", cell: (client) => client.id },
          { title: t("Address"), class: "mono nowrap", cell: (client) => client.address },
          { title: t("Language"), cell: (client) => client.language },
          { title: t("Version"), cell: (client) => client.version },
          { title: t("Queues"), class: "number", cell: queues },
        ]),
  );
}
