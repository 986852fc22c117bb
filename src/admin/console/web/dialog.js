// Modal dialogs, the confirmation of actions, and notifications.

import { ApiError, describe } from "./api.js";
import { button, fill, h } from "./dom.js";
import { checkbox } from "./form.js";
import { t } from "./i18n.js";

const TOAST_MS = 8000;

/** What the user accepts after the console has rejected a change, by the kind of the error. @type {Record<string, string>} */
const RISKS = {
  reorder: t("Allow new messages of a key to overtake older ones"),
  loss: t("Accept the loss of unread messages"),
};

/** @typedef {import("./dom.js").Child} Child */

/**
 * Opens a modal dialog. Escape closes it, and the focus returns to where it was.
 * @param {string} title
 * @param {Child} content
 * @param {string} [style]
 */
export function openDialog(title, content, style) {
  const dialog = h("dialog", { "aria-label": title, class: style }, h("h2", {}, title), content);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * Describes an action, and runs it when the user confirms. After a failure the dialog stays open with its input.
 * @param {object} action
 * @param {string} action.title
 * @param {string} action.effect What the action will do.
 * @param {Child[]} [action.fields]
 * @param {string} action.confirm The label of the button.
 * @param {boolean} [action.isDisruptive]
 * @param {() => Promise<import("./types").Plan>} [action.preview] Returns what `run` would change.
 * @param {(consent: Record<string, boolean>) => Promise<string>} action.run Returns the text of the notification.
 */
export function confirmAction({ title, effect, fields = [], confirm, isDisruptive, preview, run }) {
  const failure = h("div", { class: "stack" });
  const risks = h("div", { class: "stack" });
  /** @type {Map<string, HTMLInputElement>} */
  const consent = new Map();
  const fail = (/** @type {unknown} */ error) =>
    fill(failure, h("div", { class: "notice bad", role: "alert" }, describe(error)));
  const show =
    preview && button(t("Show changes"), () => preview().then((plan) => fill(failure, planView(plan)), fail));
  const cancel = button(t("Cancel"), () => dialog.close());
  const submit = h("button", { class: isDisruptive ? "danger" : "primary" }, confirm);
  if (document.body.classList.contains("read-only")) {
    submit.disabled = true;
    fill(failure, h("div", { class: "notice" }, t("This console is read-only.")));
  }
  const controls = h(
    "fieldset",
    { class: "stack" },
    ...fields,
    failure,
    risks,
    h("div", { class: "actions" }, cancel, show, submit),
  );
  const form = h("form", { class: "stack" }, h("p", { class: "muted" }, effect), controls);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    controls.disabled = true;
    submit.textContent = t("Working…");
    fill(failure);
    try {
      toast(await run(Object.fromEntries([...consent].map(([kind, input]) => [kind, input.checked]))));
      dialog.close();
    } catch (error) {
      if (!dialog.open) toast(t("{title} failed: {reason}", { title, reason: describe(error) }));
      fail(error);
      const kind = (error instanceof ApiError && error.kind) || "";
      if (RISKS[kind] && !consent.has(kind)) {
        const { input, element } = checkbox(RISKS[kind]);
        consent.set(kind, input);
        risks.append(element);
      }
      controls.disabled = false;
      submit.textContent = confirm;
      submit.focus();
    }
  });
  const dialog = openDialog(title, form);
}

/** @param {import("./types").Plan} plan */
function planView({ changes, risks }) {
  const text = (/** @type {unknown} */ value) => (typeof value === "string" ? value : JSON.stringify(value));
  const lines = changes.flatMap(({ brokerNames, fields }) =>
    fields.map(({ name, from, to }) => `${name}: ${text(from)} → ${text(to)} ${brokerNames.join(", ")}`),
  );
  return h(
    "div",
    { class: "stack", role: "status" },
    ...(lines.length ? lines.map((line) => h("div", { class: "mono" }, line)) : [t("Nothing would change.")]),
    ...risks.map(({ effect }) => h("div", { class: "notice warn" }, t("The change {effect}.", { effect }))),
  );
}

/** @param {string} text */
export function toast(text) {
  const element = h("div", { class: "toast" }, text);
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
