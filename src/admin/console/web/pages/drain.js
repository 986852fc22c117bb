// The drain of one broker group, and what remains in it.

import { get, post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, button, card, empty, field, h, href, link, pageHeader, rowActions, tiles } from "../dom.js";
import { checkbox } from "../form.js";
import { count, dateTime, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { panel } from "../panel.js";
import { table } from "../table.js";
import { PENDING_KINDS } from "./pending.js";

/** @typedef {import("../types").DrainStatus} DrainStatus */
/** @typedef {DrainStatus["backlogs"][number]} Backlog */

const KINDS = {
  lag: t("Lag"),
  retries: t("Retries"),
  broadcast: t("Broadcast (progress unknown)"),
  deadLetters: t("Dead letters"),
  unread: t("No consumer group"),
};
const REORDER = t("Allow new messages of an ordered topic to overtake older ones");

/** @param {import("../types").Visit} visit */
export function drainPage({ parameters, signal }) {
  const name = parameters.get("name") ?? "";
  const listed = (/** @type {string} */ key) => new Set(parameters.get(key)?.split(",").filter(Boolean));
  const [groups, topics] = [listed("excludeGroups"), listed("excludeTopics")];
  const excluded = () => ({ excludeGroups: [...groups].join(), excludeTopics: [...topics].join() });

  /** An exclusion changes only this view's verdict, so it is part of the URL. @param {Backlog} backlog */
  function toggle({ group, topic, excluded: isExcluded }) {
    if (isExcluded) {
      groups.delete(group ?? "");
      topics.delete(topic);
    } else if (group) groups.add(group);
    else topics.add(topic);
    history.replaceState(null, "", href("drain", { name, ...excluded() }));
    status.refresh();
  }

  const start = button(t("Start drain"), () => startDrain(name, status.refresh), {
    class: "primary",
    disabled: true,
  });
  const cancel = button(t("Cancel drain"), () => cancelDrain(name, status.refresh), { disabled: true });
  const status = panel({
    signal,
    intervalMs: 3000,
    load: () => get("drain", { brokerName: name, ...excluded() }),
    render(report) {
      start.disabled = Boolean(report.drain);
      cancel.disabled = !report.drain;
      return [
        verdict(report),
        tiles(PENDING_KINDS.map(([key, , title]) => [title, count(report.pending[key].count)])),
        backlogsCard(report, toggle),
      ];
    },
  });
  return [pageHeader(name, t("Drain a broker group"), cancel, start), status.element];
}

/** @param {DrainStatus} status */
function verdict({ drain, canStop, acceptsSends, pending }) {
  /** @type {[import("../dom.js").Tone, string, string]} */
  let state = ["plain", t("In service"), t("A drain would wait for the messages below.")];
  if (canStop)
    state = ["good", t("Drained"), t("The group can be stopped. Messages that you have given up are lost.")];
  else if (drain && acceptsSends)
    state = [
      "warn",
      t("Draining"),
      t("Producers with an old route can send until {time}.", { time: dateTime(drain.closesMs) }),
    ];
  else if (drain) state = ["warn", t("Draining"), t("The group rejects sends. Do not stop it yet.")];
  const [tone, title, text] = state;
  const lastDue = Math.max(pending.timers.latestDueMs ?? 0, pending.delayed.latestDueMs ?? 0);
  const due =
    lastDue > 0 && h("p", {}, t("The last pending message is due at {time}.", { time: dateTime(lastDue) }));
  return h(
    "div",
    { class: `notice ${tone}`, role: "status" },
    h("div", {}, h("strong", {}, title), h("p", {}, text), due),
  );
}

/**
 * @param {DrainStatus} status
 * @param {(backlog: Backlog) => void} toggle
 */
function backlogsCard({ backlogs, omitted }, toggle) {
  const action = (/** @type {Backlog} */ row) => {
    const giveUp = row.group ? t("Give up this group") : t("Give up this topic");
    return rowActions(
      [row.group, row.topic, row.excluded],
      [[row.excluded ? t("Wait for it") : giveUp, () => toggle(row)]],
    );
  };
  return card(
    t("Unconsumed messages"),
    backlogs.length === 0
      ? empty(t("Nothing remains"), t("Every consumer group has caught up."))
      : table(backlogs, [
          {
            title: t("Kind"),
            class: "nowrap",
            cell: (row) => h("span", {}, KINDS[row.kind], " ", row.excluded && badge(t("Given up"), "bad")),
          },
          { title: t("Topic"), cell: (row) => link("topic", row.topic) },
          { title: t("Consumer group"), cell: (row) => (row.group ? link("group", row.group) : UNKNOWN) },
          { title: t("Messages"), class: "number", cell: (row) => count(row.messages) },
          { title: t("Actions"), class: "number", cell: action },
        ]),
    omitted > 0 &&
      h("p", { class: "pager muted" }, t("{count} more are not shown.", { count: count(omitted) })),
  );
}

/**
 * @param {string} brokerName
 * @param {() => void} done
 */
function startDrain(brokerName, done) {
  const grace = h("input", { required: true, type: "number", min: 0, value: 60 });
  const reorder = checkbox(`${REORDER} (--allowReorder)`);
  const force = checkbox(`${t("Let sends fail if no other broker group has the topic")} (--force)`);
  confirmAction({
    title: t("Drain {brokerName}", { brokerName }),
    effect: t(
      "Producers move to the other broker groups. After the grace period, this group rejects sends. Consumers continue.",
    ),
    fields: [field(t("Grace period (seconds)"), grace), reorder.element, force.element],
    confirm: t("Start"),
    isDisruptive: true,
    async run() {
      const options = {
        graceSeconds: grace.valueAsNumber,
        allowReorder: reorder.input.checked,
        force: force.input.checked,
      };
      await post("drain/start", { brokerName, ...options }).finally(done);
      return t("Started the drain of {brokerName}", { brokerName });
    },
  });
}

/**
 * @param {string} brokerName
 * @param {() => void} done
 */
function cancelDrain(brokerName, done) {
  const reorder = checkbox(`${REORDER} (--allowReorder)`);
  confirmAction({
    title: t("Cancel the drain of {brokerName}", { brokerName }),
    effect: t("The group accepts sends again, and producers return to it."),
    fields: [reorder.element],
    confirm: t("Accept sends"),
    async run() {
      await post("drain/cancel", { brokerName, allowReorder: reorder.input.checked }).finally(done);
      return t("Cancelled the drain of {brokerName}", { brokerName });
    },
  });
}
