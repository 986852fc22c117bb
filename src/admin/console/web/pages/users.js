// The users of the cluster and their policies.

import { badge, h, pageHeader } from "../dom.js";
import { names } from "../format.js";
import { list } from "../list.js";

/** @param {import("../types").Visit} visit */
export function usersPage(visit) {
  const users = list(visit, {
    path: "users",
    noun: "users",
    hint: "Create a user with mqadmin createUser.",
    columns: [
      { title: "User", sort: "name", cell: (user) => h("b", {}, user.name) },
      { title: "Type", class: "nowrap", cell: (user) => user.type },
      {
        title: "Status",
        cell: (user) => (user.status === "disable" ? badge("Disabled", "bad") : badge("Enabled", "good")),
      },
      { title: "Permissions", cell: permissions },
      { title: "Broker groups", cell: (user) => names(user.brokerNames) },
    ],
  });
  return [pageHeader("Users", "Change users and permissions with mqadmin."), users.element];
}

/** @param {import("../types").User} user */
function permissions(user) {
  if (user.type === "Super") return "All";
  const lines = user.policies.flatMap(({ policyType, entries }) =>
    entries.map(({ decision, actions, resource, sourceIps }) =>
      h(
        "li",
        {},
        badge(decision, decision === "Allow" ? "good" : "bad"),
        ` ${actions?.join(", ")} on `,
        h("code", {}, resource),
        sourceIps?.length ? ` from ${sourceIps.join(", ")}` : null,
        policyType === "Default" && " (default)",
      ),
    ),
  );
  return lines.length > 0 ? h("ul", { class: "permissions" }, ...lines) : "None";
}
