// The sign-in form of a cluster that requires authentication.

import { describe, post } from "../api.js";
import { field, fill, h } from "../dom.js";

export function signInPage() {
  const user = h("input", { required: true, autocomplete: "username", autocapitalize: "off" });
  const password = h("input", { required: true, type: "password", autocomplete: "current-password" });
  const failure = h("div", { class: "stack" });
  const submit = h("button", { class: "primary" }, "Sign in");
  const form = h(
    "form",
    { class: "card padded stack sign-in" },
    h("img", { src: "icon.svg", alt: "", width: 40, height: 40 }),
    h("h1", {}, "Sign in to Quorate"),
    h("p", { class: "muted" }, "Use the access key and secret key of a user of this cluster."),
    field("User name", user),
    field("Password", password),
    failure,
    submit,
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
