// The configuration of a topic, and the dialogs that create, change and delete one.

import { describe, get, post } from "../api.js";
import { confirmAction, toast } from "../dialog.js";
import { card, field, h, href, select } from "../dom.js";
import { clusterField, confirmationField, settingField } from "../form.js";
import { count, names, UNKNOWN } from "../format.js";
import { t } from "../i18n.js";
import { table } from "../table.js";

/** @typedef {import("../types").TopicConfig} TopicConfig */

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

/** Returns what the cluster accepts, or nothing after a failure, which it reports. */
function choices() {
  return get("topic/choices").then(
    ({ messageTypes, queuesMax }) => ({
      types: messageTypes.map((type) => /** @type {[string, string]} */ ([type, typeName(type) ?? type])),
      queues: { min: 1, max: queuesMax },
    }),
    (error) => toast(describe(error)),
  );
}

/** @param {() => void} done */
export async function createTopic(done) {
  const offered = await choices();
  if (!offered) return;
  const name = h("input", { required: true, maxlength: 127, spellcheck: "false" });
  const type = select(offered.types);
  const queues = h("input", { required: true, type: "number", ...offered.queues, value: 8 });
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
    async run(consent) {
      const topic = {
        name: name.value.trim(),
        queues: queues.valueAsNumber,
        messageType: type.value,
        cluster: cluster.value(),
      };
      const { brokerNames } = await post("topics", { ...topic, ...consent });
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
export async function configureTopic(name, configs, done) {
  const offered = await choices();
  if (!offered) return;
  const types = configs.map((config) => config.messageType ?? "NORMAL");
  // The parent of lite topics keeps its type.
  const type = settingField(
    t("Message type"),
    types,
    types.includes("LITE") ? [["LITE", t("Lite")]] : offered.types,
  );
  const perm = settingField(
    t("Access"),
    configs.map((config) => config.perm & 6),
    Object.entries(ACCESS).reverse(),
  );
  const writes = settingField(
    t("Write queues"),
    configs.map((config) => config.writeQueues),
    offered.queues,
  );
  const reads = settingField(
    t("Read queues"),
    configs.map((config) => config.readQueues),
    offered.queues,
  );
  const cluster = clusterField(configs[0]?.cluster);
  const change = () => ({
    name,
    messageType: type.change(),
    perm: perm.change(),
    writeQueues: writes.change(),
    readQueues: reads.change(),
    cluster: cluster.value(),
  });
  confirmAction({
    title: t("Configure {name}", { name }),
    effect: t(
      "Queue counts apply to each broker group. To remove queues, lower the write queues first, and the read queues when their lag is 0.",
    ),
    fields: [type, perm, writes, reads, cluster].map(({ element }) => element),
    confirm: t("Save"),
    preview: () => post("topic/update", { ...change(), dryRun: true }),
    async run(consent) {
      await post("topic/update", { ...change(), ...consent }).finally(done);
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
    async run(consent) {
      await post("topic/delete", { name, cluster: cluster.value(), ...consent });
      if (!signal.aborted) location.hash = href("topics");
      return t("Deleted {name}", { name });
    },
  });
}
