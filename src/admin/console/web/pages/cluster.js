// The broker groups and their replicas, refreshed every second, and the changes that this browser has seen.

import { get, post } from "../api.js";
import { chart, record } from "../chart.js";
import { confirmAction } from "../dialog.js";
import { badge, button, card, empty, field, h, pageHeader, select, tiles } from "../dom.js";
import { bytes, count, dateTime, percent, rate, sum, time } from "../format.js";
import { t } from "../i18n.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** @typedef {import("../types").BrokerGroup} BrokerGroup */
/** @typedef {import("../types").Replica} Replica */
/** @typedef {import("../dom.js").Tone} Tone */

const EVENTS_MAX = 50;

/** @type {Record<string, [string, Tone]>} */
const ROLES = {
  LEADER: [t("Leader"), "good"],
  MASTER: [t("Master"), "good"],
  FOLLOWER: [t("Follower"), "plain"],
  SLAVE: [t("Slave"), "plain"],
  LEARNER: [t("Learner"), "plain"],
  STANDBY: [t("Standby"), "plain"],
  CANDIDATE: [t("Candidate"), "warn"],
  LEADER_NOT_READY: [t("Elected"), "warn"],
  OUTSIDE: [t("Not participating"), "warn"],
  NAME_SERVER: [t("Name server"), "plain"],
  UNREACHABLE: [t("Unreachable"), "bad"],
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
    whenDenied: () =>
      empty(
        t("Your account cannot see the cluster"),
        t("Open a topic or a consumer group by its name, or search for messages."),
      ),
    render({ groups, faults }) {
      if (previous) noteChanges(previous, groups);
      previous = groups;
      if (groups.length === 0) {
        return [empty(t("No brokers"), t("No broker is registered with the name server.")), eventsCard()];
      }
      const replicas = groups.flatMap((group) => group.replicas);
      const leaders = groups.flatMap((group) =>
        group.replicas.filter((replica) => replica.name === group.leader),
      );
      const sent = sum(leaders.map((leader) => leader.sendRate));
      const consumed = sum(replicas.map((replica) => replica.consumeRate));
      return [
        tiles([
          [
            t("Groups with a leader"),
            t("{count} of {total}", { count: leaders.length, total: groups.length }),
          ],
          [
            t("Reachable replicas"),
            t("{count} of {total}", { count: replicas.filter(isReachable).length, total: replicas.length }),
          ],
          [t("Sent (msg/s)"), rate(sent)],
          [t("Delivered (msg/s)"), rate(consumed)],
        ]),
        ...(faults ? [faultsCard(faults)] : []),
        ...groups.map(groupCard),
        h(
          "div",
          { class: "columns" },
          chart(t("Throughput (msg/s)"), [t("Sent"), t("Delivered")], record("cluster", [sent, consumed])),
          eventsCard(),
        ),
      ];
    },
  });
  return [
    pageHeader(
      t("Cluster"),
      t("Live status from name server {addresses}", { addresses: session.nameServers.join(", ") }),
    ),
    status.element,
  ];
}

/** @param {string} role */
export function roleBadge(role) {
  return badge(...(ROLES[role] ?? [role, "warn"]));
}

/** @param {Replica} replica */
function isReachable(replica) {
  return replica.role !== "UNREACHABLE";
}

/** @param {BrokerGroup} group */
function health(group) {
  if (group.replicas.length === 0) return badge(t("Down"), "bad");
  if (group.leader === null) return badge(group.isRaft ? t("No leader") : t("No master"), "bad");
  const isComplete = group.replicas.every((replica) => isReachable(replica) && replica.role !== "OUTSIDE");
  return isComplete ? badge(t("Healthy"), "good") : badge(t("Degraded"), "warn");
}

/** @param {BrokerGroup} group */
function groupCard(group) {
  const role = (/** @type {Replica} */ replica) =>
    h(
      "span",
      { title: replica.reason ?? undefined },
      roleBadge(replica.role),
      replica.maintenance && h("p", {}, badge(t("In maintenance"), "warn")),
      replica.role === "OUTSIDE" && h("p", { class: "muted" }, replica.reason),
      replica.warning !== null && h("p", { class: "muted" }, replica.warning),
    );
  const address = (/** @type {Replica} */ replica) =>
    group.isRaft && !isReachable(replica) ? `${replica.address} (Raft)` : replica.address;
  /** @type {import("../table.js").Column<Replica>[]} */
  const progress = group.isRaft
    ? [
        { title: t("Term"), class: "number", cell: (replica) => count(replica.term) },
        { title: t("Committed"), class: "number", cell: (replica) => count(replica.committedIndex) },
        { title: t("Lag (entries)"), class: "number", cell: (replica) => count(replica.lag) },
      ]
    : [{ title: t("Lag (bytes)"), class: "number", cell: (replica) => bytes(replica.lag) }];
  const summary = group.isRaft
    ? t(" · leader {leader} · term {term}", { leader: group.leader ?? t("none"), term: count(group.term) })
    : "";
  return h(
    "section",
    { class: "card", "aria-label": group.name },
    h(
      "div",
      { class: "card-header" },
      h("h2", {}, group.name, " ", health(group), " ", h("small", {}, group.cluster + summary)),
      group.isRaft &&
        group.replicas.length > 1 &&
        button(t("Transfer leadership"), () => transferLeadership(group.name), {
          "data-key": group.name,
          disabled: group.leader === null,
        }),
    ),
    table(group.replicas, [
      { title: group.isRaft ? t("Replica") : t("Broker ID"), cell: (replica) => h("b", {}, replica.name) },
      { title: t("Role"), class: "role", cell: role },
      { title: t("Address"), class: "mono nowrap", cell: address },
      ...progress,
      { title: t("Disk used"), class: "number", cell: (replica) => percent(replica.diskUsedRatio) },
      { title: t("Started"), class: "number", cell: (replica) => dateTime(replica.startedAt) },
    ]),
  );
}

/** @param {import("../types").Fault[]} faults */
function faultsCard(faults) {
  const items = faults.map(({ kind, target, atMs, end, hits }) => {
    const idle = end === null ? t("waiting for a request") : t("no effect");
    const effect = hits === 0 ? idle : (target ?? t("requests affected: {hits}", { hits }));
    const tone = hits === 0 ? "plain" : "warn";
    return h("li", { class: tone }, h("time", {}, time(atMs)), h("b", {}, kind), ` · ${effect}`);
  });
  return card(
    t("Injected faults"),
    items.length > 0
      ? h("ol", { class: "events" }, ...items)
      : empty(t("No faults yet"), t("This cluster runs with --chaos.")),
  );
}

function eventsCard() {
  const items = events.map(({ at, text, tone }) => h("li", { class: tone }, h("time", {}, time(at)), text));
  return card(
    t("Events"),
    items.length > 0
      ? h("ol", { class: "events" }, ...items)
      : empty(t("No changes yet"), t("Elections and failures appear here while this page is open.")),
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
    if (!after.some((group) => group.name === name))
      note(t("{name} is no longer registered", { name }), "bad");
  }
  for (const group of after) {
    const old = before.find(({ name }) => name === group.name);
    if (!old) {
      note(t("{name} registered", { name: group.name }), "good");
      continue;
    }
    const [wasUp, isUp] = [old, group].map(
      ({ replicas }) => new Set(replicas.filter(isReachable).map(({ name }) => name)),
    );
    for (const name of wasUp ?? [])
      if (!isUp?.has(name)) note(t("{name} of {group} is unreachable", { name, group: group.name }), "bad");
    for (const name of isUp ?? [])
      if (!wasUp?.has(name)) note(t("{name} of {group} is reachable", { name, group: group.name }), "good");
    if (!group.isRaft || (group.leader === old.leader && (group.leader === null || group.term === old.term)))
      continue;
    if (group.leader === null) note(t("{name} has no leader", { name: group.name }), "warn");
    else
      note(
        t("{leader} leads {group} in term {term}", {
          leader: group.leader,
          group: group.name,
          term: String(group.term),
        }),
        "good",
      );
  }
  events.splice(EVENTS_MAX);
}

/** @param {string} brokerName */
function transferLeadership(brokerName) {
  const replicas = previous?.find((group) => group.name === brokerName)?.replicas ?? [];
  const followers = replicas.filter((replica) => replica.role === "FOLLOWER");
  const target = select([
    ["", t("Chosen by the current leader")],
    ...followers.map(({ name, address }) => /** @type {[string, string]} */ ([name, `${name} (${address})`])),
  ]);
  confirmAction({
    title: t("Transfer leadership of {brokerName}", { brokerName }),
    effect: t("Sends to this group pause briefly. No acknowledged message is lost."),
    fields: [field(t("New leader"), target)],
    confirm: t("Transfer"),
    isDisruptive: true,
    async run() {
      const { leaderId, term } = await post("cluster/transfer-leader", {
        brokerName,
        to: target.value || null,
      });
      return t("Transferred leadership of {brokerName} to n{leaderId} (term {term})", {
        brokerName,
        leaderId,
        term,
      });
    },
  });
}
