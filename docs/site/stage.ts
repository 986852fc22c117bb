// Copies the repository's Markdown files to `pages`, in the form that VitePress needs, and writes `sidebar.json`.
// usage: node stage.ts REPOSITORY

import { execFileSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, dirname, extname, join, relative, resolve } from "node:path";
import type { DefaultTheme } from "vitepress";

const ROOT = resolve(process.argv[2] ?? ".");
const PAGES = join(import.meta.dirname, "pages");
const LINK = /\]\(([^\s)#:]+)(#[^\s)]*)?\)/g;
const LANGUAGES: Record<string, string> = {
  ".conf": "properties",
  ".go": "go",
  ".java": "java",
  ".properties": "properties",
  ".rs": "rust",
  ".sh": "sh",
  ".xml": "xml",
  ".yaml": "yaml",
  ".yml": "yaml",
};

const files = execFileSync("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"], {
  cwd: ROOT,
  encoding: "utf8",
})
  .split("\0")
  .filter((file) => file !== "" && existsSync(join(ROOT, file)));

function read(file: string): string {
  return readFileSync(join(ROOT, file), "utf8");
}

function write(page: string, text: string): void {
  mkdirSync(dirname(join(PAGES, page)), { recursive: true });
  writeFileSync(join(PAGES, page), text);
}

function pageOf(file: string): string {
  return file.replace(/(^|\/)README\.md$/, "$1index.md");
}

function codeBlock(file: string): string {
  const fence = "`".repeat(5);
  return `${fence}${LANGUAGES[extname(file)] ?? "text"}\n${read(file).trimEnd()}\n${fence}\n`;
}

/** Returns the path of a link's target in the site. A source file or a directory gets a page that shows it. */
function stageTarget(target: string): string {
  if (target.endsWith(".md")) return pageOf(target);
  if (files.includes(`${target}/README.md`)) return `${target}/index.md`;
  if (/\.(png|svg)$/.test(target)) {
    cpSync(join(ROOT, target), join(PAGES, target));
    return target;
  }
  const sections = files.includes(target)
    ? [codeBlock(target)]
    : files
        .filter((file) => file.startsWith(`${target}/`))
        .map((file) => `## \`${relative(target, file)}\`\n\n${codeBlock(file)}`);
  const page = `source/${target}.md`;
  // A missing target gets no page, so that VitePress reports the link.
  if (sections.length > 0)
    write(page, `---\nsearch: false\n---\n\n# \`${target}\`\n\n${sections.join("\n")}`);
  return page;
}

function stagePage(file: string): void {
  const directory = dirname(file);
  const text = read(file)
    .replace(LINK, (_, path: string, anchor = "") => {
      const target = stageTarget(join(directory, path).replace(/\/$/, ""));
      return `](./${relative(directory, target)}${anchor})`;
    })
    .replace(/^- \[ \] /gm, "- ☐ ");
  write(pageOf(file), file.endsWith(".zh-CN.md") ? `<div lang="zh-CN">\n\n${text}\n</div>\n` : text);
}

function item(file: string, text = /^# (.+)/m.exec(read(file))?.[1]): DefaultTheme.SidebarItem {
  return { text: text ?? basename(file), link: `/${pageOf(file).replace(/(index)?\.md$/, "")}` };
}

/** Returns the pages that the tables in a part of an index page list. */
function listed(index: string, text: string): DefaultTheme.SidebarItem[] {
  const rows = text.split("\n").filter((line) => line.startsWith("|"));
  const links = rows.join("\n").matchAll(/\[([^\]]+)\]\(([^)]+\.md)\)/g);
  return Array.from(links, ([, title, path = ""]) => item(join(dirname(index), path), title));
}

function sidebar(): DefaultTheme.SidebarItem[] {
  const reference = "docs/reference/README.md";
  const parts = read("docs/README.md").split(/^## /m).slice(1);
  const manual = parts.map((part) => {
    const text = part.slice(0, part.indexOf("\n"));
    if (text !== "Reference") return { text, items: listed("docs/README.md", part) };
    return { ...item(reference), items: listed(reference, read(reference)) };
  });
  const design = files.filter((file) => /^docs\/design\/.*\.md$/.test(file));
  const project = ["CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "ARCHITECTURE.md"];
  return [
    ...manual,
    { text: "Project", items: project.map((file) => item(file)) },
    { text: "Design notes", items: design.map((file) => item(file)) },
  ].map((group, index) => ({ ...group, collapsed: index > 0 }));
}

rmSync(PAGES, { recursive: true, force: true });
for (const file of files.filter((file) => file.endsWith(".md"))) stagePage(file);
cpSync(new URL(import.meta.resolve("@mermaid-js/tiny")), join(PAGES, "public/mermaid.js"));
writeFileSync(join(import.meta.dirname, "sidebar.json"), JSON.stringify(sidebar()));
