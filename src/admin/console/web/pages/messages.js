// Message search by time, key and ID, with filters by tag, content and SQL92, and sending.

import { get, post } from "../api.js";
import { confirmAction } from "../dialog.js";
import { button, card, empty, field, fill, h, href, pageHeader, select } from "../dom.js";
import { count, dateTime } from "../format.js";
import { historyPanel, nothingFound } from "../history-view.js";
import { t } from "../i18n.js";
import { Cursors, contentColumns, storedColumn } from "../message-view.js";
import { panel } from "../panel.js";
import { table } from "../table.js";

/** Brokers return at most this many messages for a key by default. */
const KEY_MATCHES_MAX = 64;
const SUGGESTION_DELAY_MS = 150;

/** @param {import("../types").Visit} visit */
export function messagesPage({ parameters, signal }) {
  const timeInput = (/** @type {string} */ name) => {
    const value = parameters.has(name) && dateTime(Number(parameters.get(name))).replace(" ", "T");
    return h("input", { type: "datetime-local", step: 1, value });
  };
  const topic = h("input", {
    list: "topic-names",
    spellcheck: "false",
    value: parameters.get("topic") ?? "",
  });
  const mode = select(
    [
      ["time", t("Time")],
      ["key", t("Key")],
      ["id", t("Message ID")],
    ],
    ["id", "key"].find((name) => parameters.has(name)),
  );
  const key = h("input", { required: true, value: parameters.get("key") ?? "" });
  const id = h("input", { required: true, class: "id", value: parameters.get("id") ?? "" });
  const [from, to] = [timeInput("from"), timeInput("to")];
  const tag = h("input", { class: "short", value: parameters.get("tag") ?? "" });
  const contains = h("input", { value: parameters.get("contains") ?? "" });
  const sql = h("input", {
    spellcheck: "false",
    placeholder: "region = 'eu' AND amount > 100.0",
    value: parameters.get("sql") ?? "",
  });
  const criteria = h("div", { class: "contents" });
  function showCriteria() {
    topic.required = mode.value === "time";
    topic.placeholder = topic.required ? "" : t("All topics");
    const range = [field(t("From"), from), field(t("Before"), to)];
    const filters = [
      field(t("Tag"), tag),
      field(t("Body contains"), contains),
      field(t("SQL92 filter"), sql),
    ];
    if (mode.value === "id") fill(criteria, field(t("Message ID"), id));
    else fill(criteria, mode.value === "key" && field(t("Key"), key), ...range, ...filters);
  }
  mode.addEventListener("change", showCriteria);
  showCriteria();

  const results = h(
    "div",
    {},
    empty(t("Choose a topic"), t("Without a time range, the search returns its newest messages.")),
  );
  let searching = new AbortController();
  function search() {
    const used = (/** @type {HTMLInputElement} */ input) =>
      criteria.contains(input) ? input.value.trim() : "";
    const instant = (/** @type {HTMLInputElement} */ input) => used(input) && new Date(input.value).getTime();
    const query = {
      topic: topic.value.trim(),
      id: used(id),
      key: used(key),
      from: instant(from),
      to: instant(to),
      tag: used(tag),
      contains: criteria.contains(contains) && contains.value,
      sql: used(sql),
    };
    history.replaceState(null, "", href("messages", query));
    searching.abort();
    searching = new AbortController();
    const stopped = AbortSignal.any([signal, searching.signal]);
    fill(
      results,
      query.topic ? searchResults(query, stopped) : historyPanel("", query.id || query.key, stopped),
    );
  }
  const form = h(
    "form",
    { class: "card padded toolbar" },
    field(t("Topic"), topic),
    topicSuggestions(topic),
    field(t("Search by"), mode),
    criteria,
    h("button", { class: "primary" }, t("Search")),
  );
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    search();
  });
  if (topic.value || key.value || id.value) search();

  const send = button(t("Send message"), () =>
    sendMessage(topic.value.trim(), (name) => name === topic.value.trim() && !signal.aborted && search()),
  );
  return [
    pageHeader(t("Messages"), t("Reading a message here changes no consumer's offset."), send),
    form,
    results,
  ];
}

/**
 * @param {import("../dom.js").Parameters} query
 * @param {AbortSignal} signal
 */
function searchResults(query, signal) {
  const cursors = new Cursors();
  const results = panel({
    signal,
    load: () => get("messages", { ...query, cursor: cursors.current, limit: query.key && KEY_MATCHES_MAX }),
    /** @returns {import("../dom.js").Child[]} */
    render(page) {
      const isFiltered = page.scanned !== undefined && Boolean(query.tag || query.contains || query.sql);
      const controls = cursors.pager(page, results.reload, isFiltered);
      if (page.items.length === 0 && (page.next || cursors.current)) {
        const hint = page.next
          ? t("Continue with the next page to search older messages.")
          : t("There are no older messages.");
        return [h("div", { class: "card padded-top" }, empty(t("No matches on this page"), hint), controls)];
      }
      const due = {
        title: t("Due"),
        class: "number",
        cell: (/** @type {import("../types").Message} */ message) => dateTime(message.dueAt),
      };
      const pending = page.pending?.length
        ? card(t("Not due yet"), table(page.pending, [storedColumn, ...contentColumns, due]))
        : null;
      // A message that was rolled back, recalled or purged has only a history.
      const key = query.id || (page.items.length === 0 && !pending && query.key);
      const history = key ? historyPanel(String(query.topic), String(key), signal) : null;
      if (page.items.length === 0) return [pending ?? nothingFound(page), history];
      const rows = table(page.items, [
        storedColumn,
        ...contentColumns,
        { title: t("Queue"), class: "number", cell: (message) => String(message.queueId) },
        { title: t("Offset"), class: "number", cell: (message) => count(message.queueOffset) },
      ]);
      const mayHaveMore = Boolean(query.key) && page.items.length >= KEY_MATCHES_MAX;
      return [
        pending,
        mayHaveMore &&
          h(
            "div",
            { class: "notice warn" },
            t("Only the newest matches are shown. Narrow the time range for older ones."),
          ),
        h("div", { class: "card" }, rows, controls),
        history,
      ];
    },
  });
  return results.element;
}

/**
 * Returns a list that suggests topic names for an input as the user types.
 * @param {HTMLInputElement} input
 */
function topicSuggestions(input) {
  const suggestions = h("datalist", { id: "topic-names" });
  let timer = 0;
  let isAvailable = true;
  async function suggest() {
    try {
      const { items } = await get("topics", { search: input.value, limit: 20 });
      fill(suggestions, ...items.map((topic) => h("option", { value: topic.name })));
    } catch {
      // A user who may not list topics can still type a name.
      isAvailable = false;
    }
  }
  for (const event of ["focus", "input"]) {
    input.addEventListener(event, () => {
      clearTimeout(timer);
      if (isAvailable) timer = setTimeout(suggest, SUGGESTION_DELAY_MS);
    });
  }
  return suggestions;
}

/**
 * @param {string} name The initial topic.
 * @param {(topic: string) => void} done
 */
export function sendMessage(name, done) {
  const topic = h("input", { required: true, value: name, spellcheck: "false" });
  const tag = h("input", { placeholder: t("Optional") });
  const keys = h("input", { placeholder: t("Optional, separated by spaces") });
  const body = h("textarea", {
    required: true,
    rows: 6,
    class: "mono",
    spellcheck: "false",
    autofocus: name !== "",
  });
  confirmAction({
    title: t("Send message"),
    effect: t("Every consumer group that subscribes to the topic receives this message."),
    fields: [field(t("Topic"), topic), field(t("Tag"), tag), field(t("Keys"), keys), field(t("Body"), body)],
    confirm: t("Send"),
    async run() {
      const message = { topic: topic.value.trim(), tag: tag.value, keys: keys.value, body: body.value };
      const { msgId, sendStatus } = await post("messages", message);
      done(message.topic);
      return sendStatus === "SEND_OK"
        ? t("Sent {msgId}", { msgId })
        : t("Sent {msgId} with status {sendStatus}", { msgId, sendStatus });
    },
  });
}
