// The table of messages, and the dialog that shows one message.

import { describe, get } from "./api.js";
import { bodyViews } from "./body-view.js";
import { openDialog } from "./dialog.js";
import { button, fill, h } from "./dom.js";
import { bytes, count, dateTime, UNKNOWN } from "./format.js";
import { historyPanel } from "./history-view.js";
import { t } from "./i18n.js";
import { pager } from "./table.js";

/** @typedef {import("./types").Message} Message */

const PENDING_TOPICS = ["rmq_sys_wheel_timer", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC"];

/** @type {import("./table.js").Column<Message>} */
export const storedColumn = {
  title: t("Stored"),
  class: "nowrap",
  cell: (message) =>
    button(dateTime(message.storeTimestamp), () => showMessage(message), {
      class: "link",
      "data-key": message.offsetMsgId,
      title: t("Show this message"),
    }),
};

/** @type {import("./table.js").Column<Message>[]} */
export const contentColumns = [
  { title: t("Tag"), class: "clip", cell: (message) => message.properties.TAGS ?? UNKNOWN },
  { title: t("Keys"), class: "clip", cell: (message) => message.properties.KEYS ?? UNKNOWN },
  {
    title: t("Body"),
    class: "clip wide mono",
    cell: (message) => message.body?.slice(0, 200) ?? t("(binary)"),
  },
  { title: t("Size"), class: "number", cell: (message) => bytes(message.bodyBytes) },
];

/** The position in a search that the server paginates with cursors. */
export class Cursors {
  /** @type {{ cursor: string, offset: number }[]} */
  #pages = [];
  /** @type {{ cursor: string, offset: number } | undefined} */
  #next;

  get current() {
    return this.#pages.at(-1)?.cursor;
  }

  /**
   * @param {import("./types").Messages} page
   * @param {() => void} reload
   * @param {boolean} [isFiltered] Then a page covers more messages than it shows.
   */
  pager({ items, total = items.length, scanned = items.length, next }, reload, isFiltered) {
    const offset = this.#pages.at(-1)?.offset ?? 0;
    this.#next = next ? { cursor: next, offset: offset + scanned } : undefined;
    const figures = {
      count: count(items.length),
      first: count(offset + 1),
      last: count(offset + scanned),
      total: count(total),
    };
    const summary = isFiltered
      ? t("Matches in messages {first}–{last} of {total}: {count}", figures)
      : undefined;
    return pager({ offset, shown: items.length, total, hasNext: Boolean(next), summary }, (step) => {
      if (step < 0) this.#pages.pop();
      else if (this.#next) this.#pages.push(this.#next);
      this.#next = undefined;
      reload();
    });
  }
}

/** @param {Message} message */
export function showMessage(message) {
  const body = h("div", { class: "stack" });
  showBody(body, message, true);
  const open = new AbortController();
  const origin = /^%(DLQ|RETRY)%/.test(message.topic) && message.properties.RETRY_TOPIC;
  const content = h(
    "div",
    { class: "stack" },
    facts([
      [t("Topic"), topicOf(message)],
      [t("Message ID"), message.msgId],
      [t("Offset ID"), message.offsetMsgId],
      [
        t("Position"),
        t("queue {queue}, offset {offset}", { queue: message.queueId, offset: message.queueOffset }),
      ],
      [
        t("Sent at"),
        t("{time} from {host}", { time: dateTime(message.bornTimestamp), host: message.bornHost }),
      ],
      [
        t("Stored"),
        t("{time} on {host}", { time: dateTime(message.storeTimestamp), host: message.storeHost }),
      ],
      [t("Retries"), count(message.reconsumeTimes)],
    ]),
    body,
    historyPanel(origin || topicOf(message), origin ? message.msgId : message.offsetMsgId, open.signal),
    h("h3", {}, t("Properties")),
    facts(Object.entries(message.properties)),
    h(
      "div",
      { class: "actions" },
      button(t("Close"), () => dialog.close()),
    ),
  );
  const dialog = openDialog(t("Message"), content, "wide");
  dialog.addEventListener("close", () => open.abort());
  dialog.scrollTop = 0;
}

/**
 * @param {HTMLElement} parent
 * @param {Message} message
 * @param {boolean} canLoadMore
 */
function showBody(parent, message, canLoadMore) {
  async function loadMore() {
    try {
      const [whole] = (await get("messages", { topic: topicOf(message), id: message.offsetMsgId })).items;
      if (!whole) throw new Error(t("The message is no longer stored."));
      showBody(parent, whole, false);
      parent.querySelector("button")?.focus();
    } catch (error) {
      parent.append(h("div", { class: "notice bad", role: "alert" }, describe(error)));
    }
  }
  const text = h("pre", { tabindex: 0 });
  const choices = bodyViews(message).map((view) => {
    const choice = button(view.label, () => {
      for (const other of choices) other.setAttribute("aria-pressed", String(other === choice));
      text.classList.toggle("unwrapped", view.label === t("Hex"));
      fill(text, view.text());
    });
    return choice;
  });
  choices[0]?.click();
  fill(
    parent,
    h(
      "div",
      { class: "page-header" },
      h("h3", {}, t("Body ({size})", { size: bytes(message.bodyBytes) })),
      h("div", { class: "actions views", role: "group", "aria-label": t("View") }, ...choices),
    ),
    text,
    message.bodyTruncated &&
      h(
        "p",
        { class: "muted" },
        t("The body is truncated. "),
        canLoadMore && button(t("Load more"), loadMore, { class: "link" }),
      ),
  );
}

/** A pending message is stored in a system topic, and names its destination. @param {Message} message */
function topicOf({ topic, properties }) {
  return (PENDING_TOPICS.includes(topic) && properties.REAL_TOPIC) || topic;
}

/** @param {[string, string][]} entries */
function facts(entries) {
  return h(
    "dl",
    { class: "facts" },
    ...entries.flatMap(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
  );
}
