// The table of messages, and the dialog that shows one message.

import { describe, get } from "./api.js";
import { openDialog } from "./dialog.js";
import { button, fill, h } from "./dom.js";
import { bytes, count, dateTime, UNKNOWN } from "./format.js";
import { pager } from "./table.js";

/** @typedef {import("./types").Message} Message */

/** @type {import("./table.js").Column<Message>} */
export const storedColumn = {
  title: "Stored",
  class: "nowrap",
  cell: (message) =>
    button(dateTime(message.storeTimestamp), () => showMessage(message), {
      class: "link",
      "data-key": message.offsetMsgId,
      title: "Show this message",
    }),
};

/** @type {import("./table.js").Column<Message>[]} */
export const contentColumns = [
  { title: "Tag", class: "clip", cell: (message) => message.properties.TAGS ?? UNKNOWN },
  { title: "Keys", class: "clip", cell: (message) => message.properties.KEYS ?? UNKNOWN },
  { title: "Body", class: "clip wide mono", cell: (message) => message.body?.slice(0, 200) ?? "(binary)" },
  { title: "Size", class: "number", cell: (message) => bytes(message.bodyBytes) },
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
   */
  pager({ items, total, next }, reload) {
    const offset = this.#pages.at(-1)?.offset ?? 0;
    this.#next = next ? { cursor: next, offset: offset + items.length } : undefined;
    return pager(
      { offset, shown: items.length, total: total ?? items.length, hasNext: Boolean(next) },
      (step) => {
        if (step < 0) this.#pages.pop();
        else if (this.#next) this.#pages.push(this.#next);
        this.#next = undefined;
        reload();
      },
    );
  }
}

/** @param {Message} message */
function showMessage(message) {
  const body = h("div", { class: "stack" });
  showBody(body, message, true);
  const content = h(
    "div",
    { class: "stack" },
    facts([
      ["Topic", message.topic],
      ["Message ID", message.msgId],
      ["Offset ID", message.offsetMsgId],
      ["Position", `queue ${message.queueId}, offset ${message.queueOffset}`],
      ["Sent", `${dateTime(message.bornTimestamp)} from ${message.bornHost}`],
      ["Stored", `${dateTime(message.storeTimestamp)} on ${message.storeHost}`],
      ["Retries", count(message.reconsumeTimes)],
    ]),
    body,
    h("h3", {}, "Properties"),
    facts(Object.entries(message.properties)),
    h(
      "div",
      { class: "actions" },
      button("Close", () => dialog.close()),
    ),
  );
  const dialog = openDialog("Message", content, "wide");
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
      const [whole] = (await get("messages", { topic: message.topic, id: message.offsetMsgId })).items;
      if (!whole) throw new Error("The message is no longer stored.");
      showBody(parent, whole, false);
    } catch (error) {
      parent.append(h("div", { class: "notice bad", role: "alert" }, describe(error)));
    }
  }
  const encoding = message.body === undefined ? ", binary, shown as Base64" : "";
  fill(
    parent,
    h("h3", {}, `Body (${bytes(message.bodyBytes)}${encoding})`),
    h("pre", { tabindex: 0 }, message.body ?? message.bodyBase64),
    message.bodyTruncated &&
      h(
        "p",
        { class: "muted" },
        "The body is truncated. ",
        canLoadMore && button("Load more", loadMore, { class: "link" }),
      ),
  );
}

/** @param {[string, string][]} entries */
function facts(entries) {
  return h(
    "dl",
    { class: "facts" },
    ...entries.flatMap(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
  );
}
