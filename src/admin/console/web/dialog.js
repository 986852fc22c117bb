// Modal dialogs, the confirmation of actions, and notifications.

import { describe } from "./api.js";
import { button, fill, h } from "./dom.js";
import { t } from "./i18n.js";

const TOAST_MS = 8000;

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
 * @param {() => Promise<string>} action.run Returns the text of the notification.
 */
export function confirmAction({ title, effect, fields = [], confirm, isDisruptive, run }) {
  const failure = h("div", { class: "stack" });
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
    h("div", { class: "actions" }, cancel, submit),
  );
  const form = h("form", { class: "stack" }, h("p", { class: "muted" }, effect), controls);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    controls.disabled = true;
    submit.textContent = t("Working…");
    fill(failure);
    try {
      toast(await run());
      dialog.close();
    } catch (error) {
      if (!dialog.open) toast(t("{title} failed: {reason}", { title, reason: describe(error) }));
      fill(failure, h("div", { class: "notice bad", role: "alert" }, describe(error)));
      controls.disabled = false;
      submit.textContent = confirm;
      submit.focus();
    }
  });
  const dialog = openDialog(title, form);
}

/** @param {string} text */
export function toast(text) {
  const element = h("div", { class: "toast" }, text);
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
