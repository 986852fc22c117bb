// The views of a message body: text, indented JSON, a hex dump, GBK and Base64.

import { t } from "./i18n.js";

/** A longer hex dump would stall the page. */
const HEX_BYTES_MAX = 65_536;
/** Deeper levels are not indented further, so that the text grows only linearly. */
const INDENT_MAX = 20;

/**
 * Returns the views that apply to a body. The first is the default.
 * @param {import("./types").Message} message
 * @returns {{ label: string, text: () => string }[]}
 */
export function bodyViews({ body, bodyBase64 = "" }) {
  const bytes = () =>
    body === undefined
      ? Uint8Array.from(atob(bodyBase64), (byte) => byte.charCodeAt(0))
      : new TextEncoder().encode(body);
  const hex = { label: t("Hex"), text: () => hexDump(bytes()) };
  if (body === undefined) {
    const gbk = { label: "GBK", text: () => new TextDecoder("gb18030").decode(bytes()) };
    return [hex, gbk, { label: "Base64", text: () => bodyBase64 }];
  }
  const json = isJson(body) ? [{ label: "JSON", text: () => indentJson(body) }] : [];
  return [{ label: t("Text"), text: () => body }, ...json, hex];
}

/** @param {string} text */
function isJson(text) {
  try {
    return typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
}

/**
 * Indents valid JSON token by token. Parsing it would round 64-bit numbers and drop repeated keys.
 * @param {string} text
 */
function indentJson(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (token === "{" || token === "[" || token === ",") return token + line();
    if (token === "}" || token === "]") return line() + token;
    return token === ":" ? ": " : token.trim();
  });
}

/** @param {Uint8Array} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, HEX_BYTES_MAX); at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const letters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${at.toString(16).padStart(8, "0")}  ${digits.padEnd(47)}  ${letters}`);
  }
  if (bytes.length > HEX_BYTES_MAX) lines.push(t("The hex view ends after 64 KiB."));
  return lines.join("\n");
}
