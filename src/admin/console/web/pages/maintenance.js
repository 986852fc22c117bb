// Maintenance mode for a host, and the list of broker groups that can be drained.

import { get, post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, button, card, empty, field, fill, h, href, link, pageHeader, rowActions } from "../dom.js";
import { UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { panel } from "../panel.js";
import { table } from "../table.js";
import { roleBadge } from "./cluster.js";
import { findingList } from "./doctor.js";

/** @typedef {import("../types").Server} Server */

const REFRESH_MS = 4000;

/** @type {import("../table.js").Column<Server>[]} */
const SERVER_COLUMNS = [
  { title: t("Address"), class: "mono nowrap", cell: (server) => server.address },
  { title: t("Broker group"), cell: (server) => server.group ?? UNKNOWN },
  { title: t("Replica"), cell: (server) => (server.id === null ? UNKNOWN : `n${server.id}`) },
  { title: t("Role"), cell: (server) => roleBadge(server.role) },
  {
    title: t("Maintenance"),
    class: "roomy",
    cell({ maintenance, busy }) {
      if (!maintenance) return t("No");
      if (busy === null) return badge(t("Idle"), "good");
      return h("span", {}, badge(t("Busy"), "warn"), h("p", { class: "muted" }, busy));
    },
  },
];

/** @param {import("../types").Visit} visit */
export function maintenancePage({ parameters, signal }) {
  const host = parameters.get("host");
  const refresh = () => {
    overview.refresh();
    status?.refresh();
  };
  const overview = panel({
    signal,
    intervalMs: REFRESH_MS,
    load: () => get("maintenance"),
    render: ({ replicas, groups }) => [replicasCard(replicas, refresh), groupsCard(groups)],
  });
  const status = host
    ? panel({
        signal,
        intervalMs: REFRESH_MS,
        load: () => get("maintenance/host", { host }),
        render: (result) => [hostCard(result, refresh)],
      })
    : undefined;
  const subtitle = t(
    "Check whether a host may stop, move its work to other replicas, or retire a broker group.",
  );
  return [
    pageHeader(t("Maintenance"), subtitle),
    hostForm(host ?? "", refresh),
    status?.element,
    overview.element,
  ];
}

/**
 * @param {string} host
 * @param {() => void} refresh
 */
function hostForm(host, refresh) {
  const input = h("input", { required: true, class: "id", list: "hosts", spellcheck: "false", value: host });
  const suggestions = h("datalist", { id: "hosts" });
  const suggest = (/** @type {import("../types").Queries["cluster"]} */ { groups }) => {
    const addresses = groups.flatMap((group) => group.replicas.map((replica) => replica.address));
    const all = new Set([...addresses.map((address) => address.replace(/:\d+$/, "")), ...addresses]);
    fill(suggestions, ...[...all].map((value) => h("option", { value })));
  };
  // The overview reports the same failure.
  get("cluster").then(suggest, () => {});
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    if (input.value.trim() === host) refresh();
    else location.hash = href("maintenance", { host: input.value.trim() });
  };
  return h(
    "form",
    { class: "card padded toolbar", submit },
    field(t("Host, or host:port"), input),
    suggestions,
    h("button", { class: "primary" }, t("Check")),
  );
}

/**
 * @param {import("../types").HostStatus} status
 * @param {() => void} done
 */
function hostCard({ host, mayStop, servers, findings }, done) {
  const replicas = servers.filter((server) => server.id !== null);
  const verdict = mayStop ? badge(t("May stop"), "good") : badge(t("Must not stop"), "bad");
  return h(
    "section",
    { class: "card", "aria-label": host },
    h(
      "div",
      { class: "card-header" },
      h("h2", {}, host, " ", verdict),
      replicas.some((replica) => !replica.maintenance) &&
        button(t("Start maintenance"), () => start(host, done)),
      replicas.some((replica) => replica.maintenance) && button(t("End maintenance"), () => end(host, done)),
    ),
    table(servers, SERVER_COLUMNS),
    findings.length > 0 && findingList(findings),
  );
}

/**
 * @param {Server[]} replicas
 * @param {() => void} done
 */
function replicasCard(replicas, done) {
  const action = (/** @type {Server} */ { address }) =>
    rowActions(address, [[t("End maintenance"), () => end(address, done)]]);
  return card(
    t("Replicas in maintenance"),
    replicas.length === 0
      ? empty(t("No replica is in maintenance"), t("Check a host to start its maintenance."))
      : table(replicas, [...SERVER_COLUMNS, { title: t("Actions"), class: "number", cell: action }]),
  );
}

/** @param {import("../types").Queries["maintenance"]["groups"]} groups */
function groupsCard(groups) {
  return card(
    t("Drain a broker group"),
    table(groups, [
      { title: t("Broker group"), cell: (group) => link("drain", group.brokerName) },
      { title: t("Cluster"), cell: (group) => group.cluster },
      {
        title: t("Status"),
        cell: (group) => (group.drain ? badge(t("Draining"), "warn") : badge(t("In service"), "good")),
      },
    ]),
  );
}

/**
 * @param {string} host
 * @param {() => void} done
 */
function start(host, done) {
  confirmAction({
    title: t("Start maintenance of {host}", { host }),
    effect: t(
      "Its replicas transfer leadership and send their readers to other replicas. Stop the host when they are idle.",
    ),
    confirm: t("Start"),
    isDisruptive: true,
    async run() {
      await post("maintenance/start", { host }).finally(done);
      return t("Started maintenance of {host}", { host });
    },
  });
}

/**
 * @param {string} host
 * @param {() => void} done
 */
function end(host, done) {
  confirmAction({
    title: t("End maintenance of {host}", { host }),
    effect: t("Its replicas can lead and serve readers again."),
    confirm: t("End"),
    async run() {
      await post("maintenance/end", { host }).finally(done);
      return t("Ended maintenance of {host}", { host });
    },
  });
}
