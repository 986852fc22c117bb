// The language of the pages. Texts are written in English, and zh.js maps each to Simplified Chinese.

import { button } from "./dom.js";
import { zh } from "./zh.js";

/** The user's choice takes precedence over the first supported language of the browser. */
export const language =
  [localStorage.getItem("language"), ...navigator.languages]
    .map((tag) => tag?.toLowerCase().split("-")[0])
    .find((tag) => tag === "en" || tag === "zh") ?? "en";

/**
 * Translates a text and fills in its `{placeholders}`. `text` must be a literal, so that .ci/lint-web can check it.
 * @param {keyof typeof zh} text
 * @param {Record<string, string | number>} values They are inserted as they are.
 */
export function t(text, values = {}) {
  return (language === "zh" ? zh[text] : text).replace(/\{(\w+)\}/g, (_, name) => String(values[name]));
}

/** Returns a button that names the other language in that language. */
export function languageButton() {
  const [other, name] = language === "zh" ? ["en", "English"] : ["zh-CN", "中文"];
  const choose = () => {
    localStorage.setItem("language", other);
    // Modules translate their constants once.
    location.reload();
  };
  return button(name, choose, { lang: other });
}
