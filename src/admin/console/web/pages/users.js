// The users of the cluster and their policies, and the dialogs that change them.

import { post, signOut } from "../api.js";
import { confirmAction } from "../dialog.js";
import { badge, button, field, h, pageHeader, rowActions, select } from "../dom.js";
import { checkbox, clusterField, confirmationField, settingField } from "../form.js";
import { names } from "../format.js";
import { t } from "../i18n.js";
import { list } from "../list.js";

/** @typedef {import("../types").User} User */

/** @type {Record<string, string>} */
const TYPES = { Normal: t("Normal user"), Super: t("Super user") };
const STATUSES = { enable: t("Enabled"), disable: t("Disabled") };
/** @type {Record<string, string>} */
const DECISIONS = { Allow: t("Allow"), Deny: t("Deny") };
const ACTIONS = {
  Pub: t("Pub (send)"),
  Sub: t("Sub (consume)"),
  Get: t("Get (view)"),
  List: t("List (list all)"),
  Create: t("Create (add)"),
  Update: t("Update (change)"),
  Delete: t("Delete (remove)"),
  All: t("All (every action)"),
};

/** @param {import("../types").Visit} visit */
export function usersPage(visit) {
  const refresh = () => void users.refresh();
  /** @type {ReturnType<typeof list>} */
  const users = list(visit, {
    path: "users",
    texts: {
      search: t("Search users"),
      none: t("No users"),
      hint: t("Users apply when authentication is enabled."),
    },
    columns: [
      { title: t("User"), sort: "name", cell: (user) => h("b", {}, user.name) },
      { title: t("Type"), class: "nowrap", cell: (user) => TYPES[user.type ?? ""] ?? user.type },
      {
        title: t("Status"),
        cell: (user) =>
          user.status === "disable" ? badge(STATUSES.disable, "bad") : badge(STATUSES.enable, "good"),
      },
      { title: t("Permissions"), class: "roomy", cell: (user) => permissions(user, refresh) },
      { title: t("Broker groups"), cell: (user) => names(user.brokerNames) },
      {
        title: t("Actions"),
        class: "number",
        cell: (user) =>
          rowActions(user, [
            user.type !== "Super" && [t("Add permission"), () => grant(user.name, refresh)],
            [t("Edit"), () => editUser(user, user.name === visit.session.user, refresh)],
            user.name !== visit.session.user && [t("Delete"), () => deleteUser(user.name, refresh)],
          ]),
      },
    ],
  });
  const create = button(t("Create user"), () => createUser(refresh), { class: "primary" });
  return [
    pageHeader(t("Users"), t("A change applies to every broker group of the cluster."), create),
    users.element,
  ];
}

/**
 * @param {User} user
 * @param {() => void} done
 */
function permissions({ name, type, policies }, done) {
  if (type === "Super") return t("All");
  const lines = policies.flatMap(({ policyType, entries }) =>
    entries.map(({ decision, actions, resource, sourceIps }) =>
      h(
        "li",
        {},
        badge(DECISIONS[decision] ?? decision, decision === "Allow" ? "good" : "bad"),
        " ",
        h("code", {}, resource),
        ` ${actions?.join(", ")} `,
        sourceIps?.length ? `${t("from {addresses}", { addresses: sourceIps.join(", ") })} ` : null,
        policyType === "Default"
          ? t("(default)")
          : rowActions([name, resource], [[t("Remove"), () => revoke(name, resource, done)]]),
      ),
    ),
  );
  return lines.length > 0 ? h("ul", { class: "permissions" }, ...lines) : t("None");
}

/** @param {() => void} done */
function createUser(done) {
  const input = h("input", {
    required: true,
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "off",
  });
  const password = h("input", { required: true, type: "password", autocomplete: "new-password" });
  const [type, cluster] = [select(Object.entries(TYPES)), clusterField()];
  confirmAction({
    title: t("Create user"),
    effect: t(
      "Clients use the name as their access key, and the password as their secret key. A normal user starts without permissions.",
    ),
    fields: [
      field(t("Name"), input),
      field(t("Password"), password),
      field(t("Type"), type),
      cluster.element,
    ],
    confirm: t("Create"),
    async run() {
      const name = input.value.trim();
      await post("users", {
        name,
        password: password.value,
        type: type.value,
        cluster: cluster.value(),
      }).finally(done);
      return t("Created {name}", { name });
    },
  });
}

/**
 * @param {User} user
 * @param {boolean} isOwn
 * @param {() => void} done
 */
function editUser({ name, ...user }, isOwn, done) {
  const password = h("input", {
    type: "password",
    autocomplete: "new-password",
    placeholder: t("Unchanged"),
  });
  const type = settingField(t("Type"), [user.type ?? "Normal"], Object.entries(TYPES));
  const status = settingField(t("Status"), [user.status ?? "enable"], Object.entries(STATUSES));
  const cluster = clusterField();
  confirmAction({
    title: t("Edit user {name}", { name }),
    effect: isOwn
      ? t("After you change your own password, you must sign in again.")
      : t("Brokers immediately reject clients that use an old password or a disabled user."),
    fields: [
      field(t("New password"), password),
      !isOwn && type.element,
      !isOwn && status.element,
      cluster.element,
    ],
    confirm: t("Save"),
    isDisruptive: true,
    async run() {
      const changes = { password: password.value || null, type: type.change(), status: status.change() };
      await post("user/update", { name, ...changes, cluster: cluster.value() });
      if (isOwn && changes.password) await signOut().then(() => location.reload());
      else done();
      return t("Saved {name}", { name });
    },
  });
}

/**
 * @param {string} name
 * @param {() => void} done
 */
function deleteUser(name, done) {
  const cluster = clusterField();
  confirmAction({
    title: t("Delete user {name}", { name }),
    effect: t("The user's permissions are deleted too, and brokers immediately reject its clients."),
    fields: [confirmationField(name), cluster.element],
    confirm: t("Delete"),
    isDisruptive: true,
    async run() {
      await post("user/delete", { name, cluster: cluster.value() }).finally(done);
      return t("Deleted {name}", { name });
    },
  });
}

/**
 * @param {string} name
 * @param {() => void} done
 */
function grant(name, done) {
  const kind = select(
    Object.entries({ Topic: t("Topic"), Group: t("Consumer group"), Cluster: t("Cluster") }),
  );
  const pattern = h("input", {
    required: true,
    spellcheck: "false",
    placeholder: t("A name, a prefix with *, or *"),
  });
  const actions = Object.entries(ACTIONS).map(([action, label]) => ({ action, ...checkbox(label) }));
  const decision = select(Object.entries(DECISIONS));
  const addresses = h("input", { placeholder: t("Optional: IP addresses or CIDR blocks") });
  const cluster = clusterField();
  confirmAction({
    title: t("Add a permission for {name}", { name }),
    effect: t(
      "It replaces the user's entry for the same resource. A consumer needs Sub on its topics and on its group.",
    ),
    fields: [
      field(t("Resource type"), kind),
      field(t("Resource name"), pattern),
      h(
        "fieldset",
        { class: "checks" },
        h("legend", {}, t("Actions")),
        ...actions.map(({ element }) => element),
      ),
      field(t("Decision"), decision),
      field(t("Source addresses"), addresses),
      cluster.element,
    ],
    confirm: t("Add"),
    async run() {
      const chosen = actions.filter(({ input }) => input.checked).map(({ action }) => action);
      if (chosen.length === 0) throw new Error(t("Select at least one action."));
      await post("user/grant", {
        name,
        resource: `${kind.value}:${pattern.value.trim()}`,
        actions: chosen,
        decision: decision.value,
        sourceIps: addresses.value.split(/[\s,，]+/).filter(Boolean),
        cluster: cluster.value(),
      }).finally(done);
      return t("Saved {name}", { name });
    },
  });
}

/**
 * @param {string} name
 * @param {string} resource
 * @param {() => void} done
 */
function revoke(name, resource, done) {
  const cluster = clusterField();
  confirmAction({
    title: t("Remove a permission of {name}", { name }),
    effect: t("The entry for {resource} is deleted. This also applies to connected clients.", { resource }),
    fields: [cluster.element],
    confirm: t("Remove"),
    isDisruptive: true,
    async run() {
      await post("user/revoke", { name, resource, cluster: cluster.value() }).finally(done);
      return t("Saved {name}", { name });
    },
  });
}
