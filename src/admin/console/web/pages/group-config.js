// The dialogs that create, configure, reset and delete a consumer group.

import { describe, get, post } from "../api.js";
import { confirmAction, toast } from "../dialog.js";
import { field, fill, h, href, select, tiles } from "../dom.js";
import { clusterField, confirmationField, settingField, YES_OR_NO } from "../form.js";
import { count } from "../format.js";
import { t } from "../i18n.js";

/** @typedef {Omit<import("../types").GroupConfig, "brokerName" | "cluster">} Settings */

/** The brokers' defaults. @type {Settings} */
const DEFAULTS = {
  consumeEnable: true,
  consumeMessageOrderly: false,
  consumeBroadcastEnable: true,
  retryMaxTimes: 16,
  retryQueueNums: 1,
};

/** @type {[keyof Settings, string, Parameters<typeof settingField>[2]][]} */
const SETTINGS = [
  ["consumeEnable", t("Consumption enabled"), YES_OR_NO],
  ["consumeMessageOrderly", t("Consume in order (FIFO)"), YES_OR_NO],
  ["consumeBroadcastEnable", t("Broadcasting allowed"), YES_OR_NO],
  ["retryMaxTimes", t("Retries before a dead letter"), { min: 0 }],
  ["retryQueueNums", t("Retry queues"), { min: 0 }],
];

/** @param {Settings[]} configs */
function settingsForm(configs) {
  const fields = SETTINGS.map(([key, label, choices]) => ({
    key,
    ...settingField(
      label,
      configs.map((config) => config[key]),
      choices,
    ),
  }));
  return {
    elements: fields.map(({ element }) => element),
    changes: () => Object.fromEntries(fields.map(({ key, change }) => [key, change()])),
  };
}

/** @param {() => void} done */
export function createGroup(done) {
  const input = h("input", { required: true, spellcheck: "false" });
  const [settings, cluster] = [settingsForm([DEFAULTS]), clusterField()];
  confirmAction({
    title: t("Create consumer group"),
    effect: t("The consumer group is created on every broker group of the cluster."),
    fields: [field(t("Name"), input), ...settings.elements, cluster.element],
    confirm: t("Create"),
    async run() {
      const name = input.value.trim();
      await post("groups", { name, ...settings.changes(), cluster: cluster.value() }).finally(done);
      return t("Created {name}", { name });
    },
  });
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function configureGroup(name, signal) {
  const loaded = await get("group/config", { name }).catch((error) => toast(describe(error)));
  if (!loaded || signal.aborted || document.querySelector("dialog")) return;
  const [settings, cluster] = [settingsForm(loaded.configs), clusterField(loaded.configs[0]?.cluster)];
  const warnings = loaded.warnings.map((text) => h("div", { class: "notice warn" }, text));
  const change = () => ({ name, ...settings.changes(), cluster: cluster.value() });
  confirmAction({
    title: t("Configure {name}", { name }),
    effect: t("A remoting push consumer uses its own retry limit and its own order mode."),
    fields: [...warnings, ...settings.elements, cluster.element],
    confirm: t("Save"),
    preview: () => post("group/update", { ...change(), dryRun: true }),
    async run(consent) {
      await post("group/update", { ...change(), ...consent });
      return t("Saved {name}", { name });
    },
  });
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
export function deleteGroup(name, signal) {
  const cluster = clusterField();
  confirmAction({
    title: t("Delete consumer group {name}", { name }),
    effect: t(
      "The group's offsets, retries and dead letters are deleted. This cannot be undone. Stop its consumers first, or they can recreate it.",
    ),
    fields: [confirmationField(name), cluster.element],
    confirm: t("Delete"),
    isDisruptive: true,
    async run(consent) {
      await post("group/delete", { name, cluster: cluster.value(), ...consent });
      if (!signal.aborted) location.hash = href("groups");
      return t("Deleted {name}", { name });
    },
  });
}

/**
 * @param {string} group
 * @param {string[]} topics
 * @param {() => void} done
 */
export function resetOffsets(group, topics, done) {
  const topic = select(topics.map((name) => [name, name]));
  const position = select([
    ["time", t("A point in time")],
    ["earliest", t("The oldest message (consume everything again)")],
    ["latest", t("The end (skip all unconsumed messages)")],
  ]);
  const time = h("input", { type: "datetime-local", step: 1, required: true });
  const timeField = field(t("Time"), time);
  const preview = h("div", { class: "stack", role: "status" });
  const request = () => ({
    group,
    topic: topic.value,
    to: position.value === "time" ? new Date(time.value).getTime() : position.value,
  });
  let latest = 0;
  async function showPreview() {
    const current = ++latest;
    time.disabled = position.value !== "time";
    timeField.hidden = time.disabled;
    if (Number.isNaN(request().to)) return fill(preview);
    fill(preview, h("p", { class: "muted" }, t("Counting messages…")));
    const result = await get("group/reset-preview", request()).then(
      ({ skipped, repeated }) =>
        h(
          "div",
          { class: "stack" },
          tiles([
            [t("Messages skipped"), count(skipped)],
            [t("Messages repeated"), count(repeated)],
          ]),
          h(
            "p",
            { class: "muted" },
            t("The counts include the messages that a filter of the group excludes."),
          ),
        ),
      (error) => h("div", { class: "notice warn" }, t("No preview: {reason}", { reason: describe(error) })),
    );
    if (current === latest) fill(preview, result);
  }
  for (const control of [topic, position, time]) control.addEventListener("change", showPreview);
  confirmAction({
    title: t("Reset offsets of {group}", { group }),
    effect: t(
      "The group continues at the new position in every queue of the topic. It repeats or skips the messages in between.",
    ),
    fields: [field(t("Topic"), topic), field(t("Continue at"), position), timeField, preview],
    confirm: t("Reset"),
    isDisruptive: true,
    async run() {
      const { queues } = await post("group/reset-offsets", request());
      done();
      const values = { group, topic: topic.value, count: count(queues.length) };
      return queues.length === 1
        ? t("Reset {group} in 1 queue of {topic}", values)
        : t("Reset {group} in {count} queues of {topic}", values);
    },
  });
}
