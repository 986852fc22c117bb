import { readFileSync } from "node:fs";
import { defineConfig } from "vitepress";

/** Returns the anchor that GitHub gives to a heading, so that the same links work in both places. */
function slugify(heading: string): string {
  return heading
    .trim()
    .toLowerCase()
    .replace(/[^\p{L}\p{N} _-]/gu, "")
    .replaceAll(" ", "-");
}

// VitePress sends the source of the next two functions to the browser, so they can use nothing else in this file.

/** Splits a text into words. Chinese has no spaces, so each pair of adjacent characters is a word. */
function tokenize(text: string): string[] {
  const runs = text.match(/\p{Script=Han}+|[\p{Script=Latin}\p{N}]+/gu) ?? [];
  return runs.flatMap((run) => {
    if (run.length < 3 || !/\p{Script=Han}/u.test(run)) return [run];
    return Array.from({ length: run.length - 1 }, (_, index) => run.slice(index, index + 2));
  });
}

/** Ranks the guides above the reference, and that above the pages for contributors. */
function boostDocument(id: string): number {
  if (/^\/docs\/(start|develop|operate)\//.test(id)) return 2;
  return id.startsWith("/docs/reference/") ? 1 : 0.4;
}

export default defineConfig({
  title: "Quorate",
  description: "A message broker with Raft replication for Apache RocketMQ clients",
  srcDir: "pages",
  outDir: "site",
  head: [["link", { rel: "icon", href: "data:," }]],
  ignoreDeadLinks: "localhostLinks",
  // Keeps the sidebar's data in one shared file instead of in every page.
  metaChunk: true,
  markdown: {
    anchor: { slugify },
    attrs: { disable: true },
    // The highlighter has no grammar for PromQL.
    languages: [{ name: "promql", scopeName: "source.promql", patterns: [], repository: {} }],
    config(markdown) {
      markdown.set({ linkify: false });
      const fence = markdown.renderer.rules.fence;
      markdown.renderer.rules.fence = (tokens, index, ...rest) => {
        const token = tokens[index];
        if (token?.info !== "mermaid") return fence?.(tokens, index, ...rest) ?? "";
        return `<pre class="mermaid" v-pre>${markdown.utils.escapeHtml(token.content)}</pre>`;
      };
    },
  },
  // The search index is one large file, which only a search loads.
  vite: { build: { chunkSizeWarningLimit: 4096 } },
  themeConfig: {
    nav: [
      { text: "Manual", link: "/docs/" },
      { text: "Reference", link: "/docs/reference/" },
      { text: "Changelog", link: "/CHANGELOG" },
      { text: "简体中文", link: "/README.zh-CN" },
    ],
    sidebar: JSON.parse(readFileSync(new URL("../sidebar.json", import.meta.url), "utf8")),
    outline: [2, 3],
    search: {
      provider: "local",
      options: {
        detailedView: true,
        miniSearch: {
          options: { tokenize },
          searchOptions: { combineWith: "AND", fuzzy: false, boostDocument },
        },
      },
    },
  },
});
