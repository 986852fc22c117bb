// The configuration of a topic, and the dialogs that create, change and delete one.

import { post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { card, field, h, href, select } from "../dom.js";
import { checkbox, clusterField, confirmationField, settingField } from "../form.js";
import { count, names, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { table } from "../table.js";

/** @typedef {import("../types").TopicConfig} TopicConfig */

const QUEUES = { min: 1, max: 1024 };

/** By the read (4) and write (2) bits of `perm`. @type {Record<number, string>} */
export const ACCESS = { 0: t("No access"), 2: t("Write only"), 4: t("Read only"), 6: t("Read and write") };

/** @type {Record<string, string>} */
const TYPES = {
  NORMAL: t("Normal"),
  FIFO: t("FIFO"),
  DELAY: t("Delay"),
  TRANSACTION: t("Transaction"),
  PRIORITY: t("Priority"),
  LITE: t("Lite"),
  MIXED: t("Mixed"),
};

/** @param {string | null} type A topic without the attribute is a normal one. */
export function typeName(type) {
  return TYPES[type ?? "NORMAL"] ?? type;
}

/** @param {TopicConfig[]} configs */
export function configCard(configs) {
  const attributes = (/** @type {TopicConfig} */ config) => {
    const others = Object.entries(config.attributes).filter(([name]) => name !== "message.type");
    return [...(config.order ? ["order=true"] : []), ...others.map((pair) => pair.join("="))].join(", ");
  };
  return card(
    t("Configuration"),
    table(configs, [
      { title: t("Broker group"), cell: (config) => config.brokerName },
      { title: t("Message type"), cell: (config) => typeName(config.messageType) },
      { title: t("Access"), class: "nowrap", cell: (config) => ACCESS[config.perm & 6] },
      { title: t("Attributes"), class: "mono", cell: (config) => attributes(config) || UNKNOWN },
      { title: t("Write queues"), class: "number", cell: (config) => count(config.writeQueues) },
      { title: t("Read queues"), class: "number", cell: (config) => count(config.readQueues) },
    ]),
  );
}

/** @param {() => void} done */
export function createTopic(done) {
  const name = h("input", { required: true, maxlength: 127, spellcheck: "false" });
  const type = select(Object.entries(TYPES));
  const queues = h("input", { required: true, type: "number", ...QUEUES, value: 8 });
  const cluster = clusterField();
  confirmAction({
    title: t("Create topic"),
    effect: t("The topic is created on every broker group of the cluster."),
    fields: [
      field(t("Name"), name),
      field(t("Message type"), type),
      field(t("Queues per broker group"), queues),
      cluster.element,
    ],
    confirm: t("Create"),
    async run() {
      const topic = {
        name: name.value.trim(),
        queues: queues.valueAsNumber,
        messageType: type.value,
        cluster: cluster.value(),
      };
      const { brokerNames } = await post("topics", topic);
      done();
      return t("Created {name} on {groups}", { name: topic.name, groups: names(brokerNames) });
    },
  });
}

/**
 * @param {string} name
 * @param {TopicConfig[]} configs
 * @param {() => void} done
 */
export function configureTopic(name, configs, done) {
  const types = configs.map((config) => config.messageType ?? "NORMAL");
  const type = settingField(t("Message type"), types, Object.entries(TYPES));
  const perm = settingField(
    t("Access"),
    configs.map((config) => config.perm & 6),
    Object.entries(ACCESS).reverse(),
  );
  const writes = settingField(
    t("Write queues"),
    configs.map((config) => config.writeQueues),
    QUEUES,
  );
  const reads = settingField(
    t("Read queues"),
    configs.map((config) => config.readQueues),
    QUEUES,
  );
  const reorder = checkbox(t("Allow new messages of an ordered topic to overtake older ones"));
  reorder.element.hidden = true;
  writes.control.addEventListener("input", () => {
    reorder.element.hidden = writes.change() === undefined;
    reorder.input.required = types.includes("FIFO") && !reorder.element.hidden;
  });
  const cluster = clusterField(configs[0]?.cluster);
  confirmAction({
    title: t("Configure {name}", { name }),
    effect: t(
      "Queue counts apply to each broker group. To remove queues, lower the write queues first, and the read queues when their lag is 0.",
    ),
    fields: [type, perm, writes, reads, reorder, cluster].map(({ element }) => element),
    confirm: t("Save"),
    async run() {
      await post("topic/update", {
        name,
        messageType: type.change(),
        perm: perm.change(),
        writeQueues: writes.change(),
        readQueues: reads.change(),
        reorder: reorder.input.checked,
        cluster: cluster.value(),
      }).finally(done);
      return t("Saved {name}", { name });
    },
  });
}

/**
 * @param {string} name
 * @param {string | undefined} clusterName
 * @param {AbortSignal} signal
 */
export function deleteTopic(name, clusterName, signal) {
  const cluster = clusterField(clusterName);
  confirmAction({
    title: t("Delete topic {name}", { name }),
    effect: t(
      "All messages of the topic and all offsets in it are deleted. This cannot be undone. A running producer can recreate the topic.",
    ),
    fields: [confirmationField(name), cluster.element],
    confirm: t("Delete"),
    isDisruptive: true,
    async run() {
      await post("topic/delete", { name, cluster: cluster.value() });
      if (!signal.aborted) location.hash = href("topics");
      return t("Deleted {name}", { name });
    },
  });
}
