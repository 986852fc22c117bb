// The entry point: the session, the navigation, the color theme, the language and the keyboard shortcuts.

import { ApiError, describe, get, signOut } from "./api.js";
import { toast } from "./dialog.js";
import { button, empty, fill, h, href } from "./dom.js";
import { language, languageButton, t } from "./i18n.js";
import { clusterPage } from "./pages/cluster.js";
import { deadLettersPage } from "./pages/dead-letters.js";
import { doctorPage } from "./pages/doctor.js";
import { drainPage } from "./pages/drain.js";
import { groupPage, groupsPage } from "./pages/groups.js";
import { maintenancePage } from "./pages/maintenance.js";
import { messagesPage } from "./pages/messages.js";
import { pendingPage } from "./pages/pending.js";
import { quotasPage } from "./pages/quotas.js";
import { signInPage } from "./pages/sign-in.js";
import { topicPage, topicsPage } from "./pages/topics.js";
import { usersPage } from "./pages/users.js";

/** @typedef {(visit: import("./types").Visit) => import("./dom.js").Child[]} Page */

/**
 * The entries of the navigation. The first page of each is the one that it opens.
 * @type {{ title: string, pages: Record<string, Page> }[]}
 */
const SECTIONS = [
  { title: t("Cluster"), pages: { cluster: clusterPage } },
  { title: t("Topics"), pages: { topics: topicsPage, topic: topicPage } },
  { title: t("Consumer groups"), pages: { groups: groupsPage, group: groupPage } },
  { title: t("Messages"), pages: { messages: messagesPage } },
  { title: t("Pending messages"), pages: { pending: pendingPage } },
  { title: t("Dead letters"), pages: { "dead-letters": deadLettersPage } },
  { title: t("Quotas"), pages: { quotas: quotasPage } },
  { title: t("Users"), pages: { users: usersPage } },
  { title: t("Doctor"), pages: { doctor: doctorPage } },
  { title: t("Maintenance"), pages: { maintenance: maintenancePage, drain: drainPage } },
];
const RECONNECT_MS = 2000;

const [main, navigation, account] = /** @type {[HTMLElement, HTMLElement, HTMLElement]} */ (
  ["page", "navigation", "account"].map((id) => document.getElementById(id))
);
/** @type {import("./types").Session | undefined} */
let session;
let visit = new AbortController();

async function start() {
  try {
    session = await get("session");
    document.body.classList.toggle("read-only", session.readOnly);
    showAccount();
    showPage();
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) {
      document.body.classList.add("signed-out");
      fill(main, signInPage());
      main.querySelector("input")?.focus();
      return;
    }
    const reason = [
      h("strong", {}, t("Cannot reach the cluster")),
      h("p", {}, describe(error)),
      h("p", {}, t("Retrying…")),
    ];
    if (main.textContent !== reason.map((part) => part.textContent).join("")) {
      fill(main, h("div", { class: "notice bad", role: "alert" }, h("div", {}, ...reason)));
    }
    setTimeout(start, RECONNECT_MS);
  }
}

function showPage() {
  if (!session) return;
  visit.abort();
  visit = new AbortController();
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  const [, name = "cluster", query] = /^#\/([^?]+)\??(.*)$/.exec(location.hash) ?? [];
  const current = SECTIONS.find((section) => Object.hasOwn(section.pages, name));
  const links = SECTIONS.map((section) => {
    const target = href(Object.keys(section.pages)[0] ?? "");
    return h("a", { href: target, "aria-current": section === current && "page" }, section.title);
  });
  fill(navigation, ...links);
  const content = current?.pages[name]?.({
    parameters: new URLSearchParams(query),
    signal: visit.signal,
    session,
  });
  fill(main, ...(content ?? [empty(t("Page not found"), t("Choose a page from the navigation."))]));
  document.title = `${main.querySelector("h1")?.textContent ?? t("Not found")} · Quorate`;
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
}

function showAccount() {
  if (!session) return;
  const leave = () => signOut().then(restart, (error) => toast(describe(error)));
  fill(
    account,
    h(
      "div",
      {},
      session.user === null ? t("Authentication is off") : t("Signed in as {user}", { user: session.user }),
    ),
    session.readOnly && h("div", {}, t("This console is read-only.")),
    h(
      "div",
      { class: "actions" },
      button(t("Switch theme"), switchTheme),
      languageButton(),
      session.user !== null && button(t("Sign out"), leave),
    ),
    h("div", {}, t("Version {version}", { version: session.version })),
  );
}

/** A reload discards everything that the previous user saw. */
function restart() {
  location.reload();
}

function switchTheme() {
  const root = document.documentElement;
  const isDark = root.dataset.theme
    ? root.dataset.theme === "dark"
    : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
}

/** @param {KeyboardEvent} event */
function focusSearch(event) {
  const isTyping = event.target instanceof Element && event.target.closest("input, textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping) return;
  const input = main.querySelector("input");
  if (input) event.preventDefault();
  input?.focus();
}

const theme = localStorage.getItem("theme");
if (theme) document.documentElement.dataset.theme = theme;
document.documentElement.lang = language === "zh" ? "zh-CN" : "en";
document.title = t("Quorate console");
navigation.setAttribute("aria-label", t("Pages"));
addEventListener("warning", (event) => toast(/** @type {CustomEvent<string>} */ (event).detail));
addEventListener("hashchange", showPage);
addEventListener("signedout", restart);
addEventListener("keydown", focusSearch);
fill(main, h("div", { class: "loading", role: "status" }, t("Connecting…")));
start();
