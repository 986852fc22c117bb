// The fields that several dialogs share.

import { get } from "./api.js";
import { field, fill, h, select } from "./dom.js";
import { t } from "./i18n.js";

/** @type {[string, string][]} */
export const YES_OR_NO = [
  ["true", t("Yes")],
  ["false", t("No")],
];

/**
 * Returns a choice of the cluster, which appears only if the name server knows several.
 * @param {string} [initial]
 */
export function clusterField(initial) {
  const choice = select([]);
  const element = field(t("Cluster"), choice);
  element.hidden = true;
  get("clusters").then(
    ({ names }) => {
      if (names.length < 2) return;
      const options = names.map((name) => h("option", { value: name, selected: name === initial }, name));
      fill(choice, h("option", { value: "" }), ...options);
      choice.required = true;
      element.hidden = false;
    },
    // The action reports the same failure, or lists the clusters.
    () => {},
  );
  return { element, value: () => choice.value || null };
}

/**
 * Returns a field for a setting that each broker group stores. It is blank if the groups differ.
 * `change` returns the JSON value to set, or `undefined` if every group keeps its own.
 * @param {string} label
 * @param {(string | number | boolean)[]} current One value per broker group.
 * @param {[value: string, label: string][] | { min: number, max?: number }} choices Options, or a range of numbers.
 */
export function settingField(label, current, choices) {
  const values = [...new Set(current.map(String))];
  const common = values.length === 1 ? values[0] : undefined;
  const differs = t("Differs between broker groups");
  /** @type {[string, string][]} */
  const extra = common === undefined ? [["", differs]] : [];
  if (common !== undefined && Array.isArray(choices) && choices.every(([value]) => value !== common))
    extra.push([common, common]);
  const control = Array.isArray(choices)
    ? select([...extra, ...choices], common)
    : h("input", { type: "number", ...choices, value: common, placeholder: common === undefined && differs });
  // A value outside the range of the console can stay.
  if (!Array.isArray(choices) && Number(common) > (choices.max ?? Infinity)) control.removeAttribute("max");
  const change = () => {
    if (control.value === "" || control.value === common) return undefined;
    if (typeof current[0] === "string") return control.value;
    return typeof current[0] === "number" ? Number(control.value) : control.value === "true";
  };
  return { element: field(label, control), control, change };
}

/**
 * @param {string} label
 * @param {boolean} checked
 */
export function checkbox(label, checked = false) {
  const input = h("input", { type: "checkbox", checked });
  return { input, element: h("label", { class: "check" }, input, label) };
}

/**
 * Returns a field that blocks a deletion until it contains the name of what is deleted.
 * @param {string} name
 */
export function confirmationField(name) {
  const input = h("input", {
    required: true,
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "off",
  });
  input.addEventListener("input", () =>
    input.setCustomValidity(input.value.trim() === name ? "" : t("The name does not match.")),
  );
  return field(t("Type {name} to confirm", { name }), input);
}
