// A region that loads data, and shows its loading, error and warning states.

import { ApiError, describe } from "./api.js";
import { button, h, patch } from "./dom.js";
import { time } from "./format.js";
import { t } from "./i18n.js";

/** @typedef {import("./dom.js").Child} Child */

/** @type {Record<number, string>} */
const TITLES = {
  0: t("Connection lost"),
  400: t("Invalid request"),
  403: t("Permission denied"),
  404: t("Not found"),
};

/**
 * @template {import("./types").Warnings} T
 * @param {object} options
 * @param {AbortSignal} options.signal Stops the refreshes.
 * @param {() => Promise<T>} options.load
 * @param {(data: T) => Child[]} options.render
 * @param {number} [options.intervalMs] The pause between refreshes. Without it the panel loads once.
 * @param {() => Child} [options.whenDenied] An alternative for a user without the permission.
 */
export function panel({ signal, load, render, intervalMs, whenDenied }) {
  const notices = h("div", { class: "stack" });
  const content = h("div", { class: "stack" }, h("div", { class: "loading", role: "status" }, t("Loading…")));
  const element = h("div", { class: "stack" }, notices, content);
  let latest = 0;
  let timer = 0;
  let loadedAt = 0;

  /** Loads the data again. If that fails, the previous data stays, marked as stale. */
  async function refresh() {
    const current = ++latest;
    clearTimeout(timer);
    let repeats = true;
    try {
      const data = await load();
      if (signal.aborted || current !== latest) return;
      patch(content, ...render(data));
      patch(notices, ...data.warnings.map((text) => h("div", { class: "notice warn" }, text)));
      content.classList.remove("stale");
      loadedAt = Date.now();
    } catch (error) {
      if (signal.aborted || current !== latest) return;
      const status = error instanceof ApiError ? error.status : -1;
      // Each denied request is an entry in the brokers' audit log.
      repeats = status !== 403 && status !== 400;
      if (!repeats) loadedAt = 0;
      if (loadedAt) content.classList.add("stale");
      else patch(content, status === 403 && whenDenied?.());
      // A user with few permissions has made no mistake.
      const isExpected = status === 403 && whenDenied && content.hasChildNodes();
      patch(
        notices,
        isExpected
          ? h("div", { class: "notice" }, `${TITLES[403]}: ${describe(error)}`)
          : failure(status, describe(error)),
      );
    }
    element.removeAttribute("aria-busy");
    if (intervalMs && repeats) timer = setTimeout(refreshIfVisible, intervalMs);
  }

  /**
   * @param {number} status
   * @param {string} message
   */
  function failure(status, message) {
    return h(
      "div",
      { class: "notice bad", role: "alert" },
      h(
        "div",
        {},
        h("strong", {}, TITLES[status] ?? t("The request failed")),
        h("p", {}, message),
        loadedAt > 0 && h("p", {}, t("Showing data from {time}.", { time: time(loadedAt) })),
      ),
      button(t("Retry"), refresh),
    );
  }

  function refreshIfVisible() {
    if (signal.aborted) return;
    if (document.hidden) timer = setTimeout(refreshIfVisible, intervalMs);
    else refresh();
  }

  /** Loads after the user changed what the panel shows, so that the previous data no longer applies. */
  function reload() {
    loadedAt = 0;
    element.setAttribute("aria-busy", "true");
    return refresh();
  }

  reload();
  return { element, refresh, reload };
}
