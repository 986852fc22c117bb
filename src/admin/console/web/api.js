// The client of the JSON API. The response types are in types.d.ts.

import { queryString } from "./dom.js";
import { language, t } from "./i18n.js";

/** The servers' errors are English, so these precede them in another language. @type {Record<string, string>} */
const MISTAKES = {
  name: t("The name is invalid."),
  exists: t("This name exists already."),
  loss: t("This change hides or deletes unread messages."),
  reorder: t("This change can reorder messages."),
  ownUser: t("You cannot delete, disable or demote yourself."),
  groupDown: t("A broker group has no master, so nothing was changed."),
};

export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if the console did not respond.
   * @param {string} message
   * @param {string} [kind]
   */
  constructor(status, message, kind) {
    super(message);
    this.status = status;
    this.kind = kind;
  }
}

/**
 * @template {keyof import("./types").Queries} P
 * @param {P} path
 * @param {import("./dom.js").Parameters} parameters
 * @returns {Promise<import("./types").Queries[P] & import("./types").Warnings>}
 */
export function get(path, parameters = {}) {
  return request(path, queryString(parameters), {});
}

/**
 * @template {keyof import("./types").Actions} P
 * @param {P} path
 * @param {object} body
 * @returns {Promise<import("./types").Actions[P]>}
 */
export async function post(path, body) {
  const headers = { "Content-Type": "application/json" };
  const response = await request(path, "", { method: "POST", headers, body: JSON.stringify(body) });
  for (const detail of response.warnings ?? []) dispatchEvent(new CustomEvent("warning", { detail }));
  return response;
}

export function signOut() {
  return request("session", "", { method: "DELETE" });
}

/**
 * @param {string} path
 * @param {string} query
 * @param {RequestInit} options
 */
async function request(path, query, options) {
  const response = await fetch(`api/${path}${query}`, options).catch(() => {
    const outcome = options.method ? t(" The action may have been applied.") : "";
    throw new ApiError(0, t("The console does not respond. Check that it is running.") + outcome);
  });
  const body = await response.json().catch(() => null);
  if (response.ok && body) return body;
  if (response.status === 401 && path !== "session") dispatchEvent(new Event("signedout"));
  const reason =
    body?.error ?? t("Unexpected response with HTTP status {status}", { status: response.status });
  const summary = language === "en" ? undefined : MISTAKES[body?.kind];
  throw new ApiError(response.status, summary ? `${summary} (${reason})` : reason, body?.kind);
}

/** @param {unknown} error */
export function describe(error) {
  return error instanceof Error ? error.message : String(error);
}
