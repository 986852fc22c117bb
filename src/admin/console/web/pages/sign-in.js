// The sign-in form of a cluster that requires authentication.

import { describe, post } from "../api.js";
import { field, fill, h } from "../dom.js";
import { languageButton, t } from "../i18n.js";

export function signInPage() {
  const user = h("input", { required: true, autocomplete: "username", autocapitalize: "off" });
  const password = h("input", { required: true, type: "password", autocomplete: "current-password" });
  const failure = h("div", { class: "stack" });
  const submit = h("button", { class: "primary" }, t("Sign in"));
  const form = h(
    "form",
    { class: "card padded stack sign-in" },
    h("img", { src: "icon.svg", alt: "", width: 40, height: 40 }),
    h("h1", {}, t("Sign in to Quorate")),
    h("p", { class: "muted" }, t("Use the access key and secret key of a user of this cluster.")),
    field(t("User name"), user),
    field(t("Password"), password),
    failure,
    submit,
    h("div", { class: "actions" }, languageButton()),
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    submit.disabled = true;
    try {
      await post("session", { user: user.value.trim(), password: password.value });
      location.reload();
    } catch (error) {
      fill(failure, h("div", { class: "notice bad", role: "alert" }, describe(error)));
      submit.disabled = false;
      password.select();
    }
  });
  return form;
}
