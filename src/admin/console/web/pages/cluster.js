// The broker groups and their replicas, refreshed every second, and the changes that this browser has seen.

import { get, post } from "../api.js";
import { chart, record } from "../chart.js";
import { confirmAction } from "../dialog.js";
import { badge, button, card, empty, field, h, pageHeader, select, tiles } from "../dom.js";
import { bytes, count, dateTime, percent, rate, sum, time } from "../format.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** @typedef {import("../types").BrokerGroup} BrokerGroup */
/** @typedef {import("../types").Replica} Replica */
/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */

const EVENTS_MAX = 50;

/** @type {Record<string, [string, Tone]>} */
const ROLES = {
  LEADER: ["Leader", "good"],
  MASTER: ["Master", "good"],
  FOLLOWER: ["Follower", "plain"],
  SLAVE: ["Slave", "plain"],
  LEARNER: ["Learner", "plain"],
  CANDIDATE: ["Candidate", "warn"],
  LEADER_NOT_READY: ["Elected", "warn"],
  OUTSIDE: ["Not participating", "warn"],
  UNREACHABLE: ["Unreachable", "bad"],
};

/** @type {{ at: number, text: string, tone: Tone }[]} */
const events = [];
/** @type {BrokerGroup[] | undefined} */
let previous;

/** @param {import("../types").Visit} visit */
export function clusterPage({ signal, session }) {
  const status = panel({
    signal,
    intervalMs: 1000,
    load: () => get("cluster"),
    render({ groups }) {
      if (previous) noteChanges(previous, groups);
      previous = groups;
      if (groups.length === 0) {
        return [empty("No brokers", "No broker is registered with the name server."), eventsCard()];
      }
      const replicas = groups.flatMap((group) => group.replicas);
      const leaders = groups.flatMap((group) =>
        group.replicas.filter((replica) => replica.name === group.leader),
      );
      const sent = sum(leaders.map((leader) => leader.sendRate));
      const consumed = sum(replicas.map((replica) => replica.consumeRate));
      return [
        tiles([
          ["Groups with a leader", `${leaders.length} of ${groups.length}`],
          ["Reachable replicas", `${replicas.filter(isReachable).length} of ${replicas.length}`],
          ["Sent (msg/s)", rate(sent)],
          ["Consumed (msg/s)", rate(consumed)],
        ]),
        ...groups.map(groupCard),
        h(
          "div",
          { class: "columns" },
          chart("Throughput (msg/s)", ["Sent", "Consumed"], record("cluster", [sent, consumed])),
          eventsCard(),
        ),
      ];
    },
  });
  return [
    pageHeader("Cluster", `Live status from name server ${session.nameServers.join(", ")}`),
    status.element,
  ];
}

/** @param {Replica} replica */
function isReachable(replica) {
  return replica.role !== "UNREACHABLE";
}

/** @param {BrokerGroup} group */
function health(group) {
  if (group.leader === null) return badge(group.isRaft ? "No leader" : "No master", "bad");
  const isComplete = group.replicas.every((replica) => isReachable(replica) && replica.role !== "OUTSIDE");
  return isComplete ? badge("Healthy", "good") : badge("Degraded", "warn");
}

/** @param {BrokerGroup} group */
function groupCard(group) {
  const role = (/** @type {Replica} */ replica) =>
    h(
      "span",
      { title: replica.reason ?? undefined },
      badge(...(ROLES[replica.role] ?? [replica.role, "warn"])),
      replica.role === "OUTSIDE" && h("p", { class: "muted" }, replica.reason),
      replica.warning !== null && h("p", { class: "muted" }, replica.warning),
    );
  const address = (/** @type {Replica} */ replica) =>
    group.isRaft && !isReachable(replica) ? `${replica.address} (Raft)` : replica.address;
  /** @type {import("../table.js").Column<Replica>[]} */
  const progress = group.isRaft
    ? [
        { title: "Term", class: "number", cell: (replica) => count(replica.term) },
        { title: "Committed", class: "number", cell: (replica) => count(replica.committedIndex) },
        { title: "Lag (entries)", class: "number", cell: (replica) => count(replica.lag) },
      ]
    : [{ title: "Lag", class: "number", cell: (replica) => bytes(replica.lag) }];
  const summary = group.isRaft ? ` · leader ${group.leader ?? "none"} · term ${group.term}` : "";
  return h(
    "section",
    { class: "card", "aria-label": group.name },
    h(
      "div",
      { class: "card-header" },
      h("h2", {}, group.name, " ", health(group), " ", h("small", {}, group.cluster + summary)),
      group.isRaft &&
        group.replicas.length > 1 &&
        button("Transfer leadership", () => transferLeadership(group.name), {
          "data-key": group.name,
          disabled: group.leader === null,
        }),
    ),
    table(group.replicas, [
      { title: group.isRaft ? "Replica" : "Broker ID", cell: (replica) => h("b", {}, replica.name) },
      { title: "Role", class: "role", cell: role },
      { title: "Address", class: "mono nowrap", cell: address },
      ...progress,
      { title: "Disk used", class: "number", cell: (replica) => percent(replica.diskUsedRatio) },
      { title: "Started", class: "number", cell: (replica) => dateTime(replica.startedAt) },
    ]),
  );
}

function eventsCard() {
  const items = events.map(({ at, text, tone }) => h("li", { class: tone }, h("time", {}, time(at)), text));
  return card(
    "Events",
    items.length > 0
      ? h("ol", { class: "events" }, ...items)
      : empty("No changes yet", "Elections and failures appear here while this page is open."),
  );
}

/**
 * @param {BrokerGroup[]} before
 * @param {BrokerGroup[]} after
 */
function noteChanges(before, after) {
  const note = (/** @type {string} */ text, /** @type {Tone} */ tone) =>
    events.unshift({ at: Date.now(), text, tone });
  for (const { name } of before) {
    if (!after.some((group) => group.name === name)) note(`${name} is no longer registered`, "bad");
  }
  for (const group of after) {
    const old = before.find(({ name }) => name === group.name);
    if (!old) {
      note(`${group.name} registered`, "good");
      continue;
    }
    const [wasUp, isUp] = [old, group].map(
      ({ replicas }) => new Set(replicas.filter(isReachable).map(({ name }) => name)),
    );
    for (const name of wasUp ?? [])
      if (!isUp?.has(name)) note(`${name} of ${group.name} is unreachable`, "bad");
    for (const name of isUp ?? [])
      if (!wasUp?.has(name)) note(`${name} of ${group.name} is reachable`, "good");
    if (!group.isRaft || (group.leader === old.leader && (group.leader === null || group.term === old.term)))
      continue;
    if (group.leader === null) note(`${group.name} has no leader`, "warn");
    else note(`${group.leader} leads ${group.name} in term ${group.term}`, "good");
  }
  events.splice(EVENTS_MAX);
}

/** @param {string} brokerName */
function transferLeadership(brokerName) {
  const replicas = previous?.find((group) => group.name === brokerName)?.replicas ?? [];
  const followers = replicas.filter((replica) => replica.role === "FOLLOWER");
  const target = select([
    ["", "Chosen by the current leader"],
    ...followers.map(({ name, address }) => /** @type {[string, string]} */ ([name, `${name} (${address})`])),
  ]);
  confirmAction({
    title: `Transfer leadership of ${brokerName}`,
    effect: "Sends to this group pause briefly. No acknowledged message is lost.",
    fields: [field("New leader", target)],
    confirm: "Transfer",
    isDisruptive: true,
    async run() {
      const { leaderId, term } = await post("cluster/transfer-leader", {
        brokerName,
        to: target.value || null,
      });
      return `Transferred leadership of ${brokerName} to n${leaderId} (term ${term})`;
    },
  });
}
