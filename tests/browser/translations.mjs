// Fails if a text of the console's pages lacks its Chinese translation. .ci/lint-web runs it.
// Usage: node translations.mjs NODE_MODULES PAGES

import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";

const [modules = "", pages = ""] = process.argv.slice(2);
const load = createRequire(resolve(modules, "index.js"));
const ts = load("typescript/ast");
using compiler = new (load("typescript/sync").API)();

/** Literals that look like text, but are protocol values or have no translation. */
const VERBATIM = new Set([
  "Allow",
  "Base64",
  "legend line-",
  "Content-Type",
  "Default",
  "English",
  "Normal",
  "Super",
  "KiB",
  "MiB",
  "GiB",
  "TiB",
  "· Quorate",
  "(Raft)",
]);
/** Texts that Chinese manuals leave in English. */
const TERMS = new Set(["Candidate", "Follower", "Leader", "Learner"]);
/** A capitalized word, or two words in a row. */
const PROSE = /\b[A-Z][a-z]|[a-z]{2} [a-z]{2}/;

/** @type {string[]} */
const faults = [];
/** @type {Set<string>} */
const used = new Set();
const read = (/** @type {string} */ file) => readFileSync(join(pages, file), "utf8");
const placeholders = (/** @type {string} */ text) => String(text.match(/\{\w+\}/g)?.sort());
/** @type {{ zh: Record<string, string> }} */
const { zh } = await import(`data:text/javascript,${encodeURIComponent(read("zh.js"))}`);

for (const file of readdirSync(pages, { recursive: true, encoding: "utf8" })) {
  if (!file.endsWith(".js") || file === "zh.js") continue;
  const visit = (/** @type {import("typescript/ast").Node} */ node) => {
    if (ts.isCallExpression(node) && node.expression.getText() === "t") {
      const [text, ...values] = node.arguments;
      if (ts.isStringLiteral(text)) used.add(text.text);
      else faults.push(`${file}: ${node.getText()} does not translate a literal`);
      if (values.length === 0 && /\{\w+\}/.test(text.text))
        faults.push(`${file}: "${text.text}" has no values`);
      values.forEach(visit);
    } else if (ts.isStringLiteral(node) || ts.isTemplateLiteralToken(node)) {
      const isClass = ts.isPropertyAssignment(node.parent) && node.parent.name.getText() === "class";
      const text = node.text.trim();
      if (PROSE.test(text) && !isClass && !VERBATIM.has(text))
        faults.push(`${file}: "${text}" is not in t()`);
    } else node.forEachChild(visit);
  };
  using parsed = compiler.createSourceFile(resolve(pages, file), read(file));
  visit(parsed.sourceFile);
}
for (const text of used) if (!Object.hasOwn(zh, text)) faults.push(`zh.js lacks ${JSON.stringify(text)}`);
for (const [text, chinese] of Object.entries(zh)) {
  if (!used.has(text)) faults.push(`zh.js: "${text}" is unused`);
  if (placeholders(text) !== placeholders(chinese)) faults.push(`zh.js: "${text}" has other placeholders`);
  if (text === chinese && !TERMS.has(text)) faults.push(`zh.js: "${text}" is not translated`);
}
if (used.size === 0) faults.push(`${pages} has no texts`);
console.log(faults.join("\n") || `All ${used.size} texts are translated.`);
process.exitCode = faults.length > 0 ? 1 : 0;
