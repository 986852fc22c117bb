// Tests the built site. docs/site/install copies this file to target/manual, beside its imports.

import assert from "node:assert/strict";
import { existsSync, globSync, readFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { chromium, type Page } from "playwright-core";
import { fileOf, SITE, serve } from "./serve.ts";

/** Each query, and the page that must be its first result. */
const SEARCHES = {
  failover: "/docs/develop/failover.html",
  "disk full": "/docs/operate/retention.html",
  "dead letter": "/docs/develop/retries.html",
  死信: "/docs/develop/retries.zh-CN.html",
  故障切换: "/docs/develop/failover.zh-CN.html",
};

const server = await serve(0);
const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
after(() => server.close());
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
after(() => browser.close());
const pages = globSync("**/*.html", { cwd: SITE });

function attributes(html: string, names: string): string[] {
  const matches = html.matchAll(new RegExp(`<\\w+(?: [^<>]*?)? (?:${names})="([^"]*)"`, "g"));
  return Array.from(matches, ([, value = ""]) => value);
}

const anchors = new Map(
  pages.map((page) => [join(SITE, page), new Set(attributes(readFileSync(join(SITE, page), "utf8"), "id"))]),
);

function brokenLinks(page: string, html: string): string[] {
  return attributes(html, "href|src").filter((link) => {
    const url = new URL(link, `${origin}/${page}`);
    if (url.origin !== origin) return false;
    const [file, anchor] = [fileOf(url), decodeURIComponent(url.hash.slice(1))];
    return !existsSync(file) || (anchor !== "" && !anchors.get(file)?.has(anchor));
  });
}

/** Opens a page. The test fails if a script fails, or if a request fails or leaves the site. */
async function open(context: TestContext, path: string): Promise<Page> {
  const page = await browser.newPage({ viewport: { width: 1440, height: 1000 } });
  const errors: string[] = [];
  page.setDefaultTimeout(120_000);
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  await page.route(
    (url) => url.origin !== origin,
    (route) => route.abort(),
  );
  context.after(async () => {
    const name = context.name.replace(/[^\p{L}]+/gu, "-");
    await page.screenshot({ path: join(import.meta.dirname, `../screenshots/manual-${name}.png`) });
    await page.close();
    assert.deepEqual(errors, []);
  });
  await page.goto(origin + path);
  await page.waitForFunction(() => "__vue_app__" in (document.querySelector("#app") ?? {}));
  return page;
}

test("every link and anchor resolves", () => {
  assert.ok(pages.includes("docs/operate/deployment.html"));
  const broken = pages.flatMap((page) =>
    brokenLinks(page, readFileSync(join(SITE, page), "utf8")).map((link) => `${page}: ${link}`),
  );
  assert.deepEqual(broken, []);
});

test("a missing page, anchor or image is reported", () => {
  const html = '<a href="./#start"><a class="x" href="./#none"><a href="none.html"><img src="/none.png">';
  assert.deepEqual(brokenLinks("docs/index.html", html), ["./#none", "none.html", "/none.png"]);
});

test("the sidebar lists every page of the manual", async (context) => {
  const page = await open(context, "/");
  const links = await page
    .locator(".VPSidebar a, .VPNavBarMenu a")
    .evaluateAll((all: HTMLAnchorElement[]) => all.map((link) => link.href));
  const listed = new Set(links.map((link) => fileOf(new URL(link))));
  const missing = pages.filter((file) => file.startsWith("docs/") && !listed.has(join(SITE, file)));
  assert.deepEqual(missing, []);
});

for (const [query, expected] of Object.entries(SEARCHES)) {
  test(`search for ${query}`, async (context) => {
    const page = await open(context, "/");
    await page.locator("#local-search button").click();
    await page.locator("#localsearch-input").fill(query);
    await page.locator(".VPLocalSearchBox a.result").first().click();
    await page.waitForURL((url) => url.pathname !== "/");
    assert.equal(new URL(page.url()).pathname, expected);
  });
}

test("a procedure keeps the numbers of its steps", async (context) => {
  const page = await open(context, "/docs/operate/deployment.html#deploy-three-nodes");
  const steps = page.locator("#deploy-three-nodes ~ ol").first().locator("> li");
  assert.ok((await steps.count()) > 2);
  assert.match(await steps.nth(1).locator("pre").innerText(), /quorate init/);
});

test("the diagrams are drawn", async (context) => {
  const page = await open(context, "/docs/start/replication.html#a-send");
  await page.waitForFunction(() => !document.querySelector(".mermaid:not(:has(svg[aria-roledescription]))"));
  const kinds = await page
    .locator(".mermaid > svg")
    .evaluateAll((all) => all.map((svg) => svg.getAttribute("aria-roledescription")));
  assert.ok(kinds.includes("sequence") && !kinds.includes("error"), kinds.join());
});
