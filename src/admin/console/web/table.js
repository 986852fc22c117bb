// Tables and their pagination controls.

import { button, h } from "./dom.js";
import { count } from "./format.js";
import { t } from "./i18n.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => import("./dom.js").Child} cell
 * @property {string} [class] `number`, `mono`, `nowrap`, `roomy` or `clip`.
 * @property {string} [sort] The `sort` parameter of the API that orders by this column.
 */

/** @typedef {{ current: string, change: (sort: string) => void }} Sorting */

/**
 * @template Row
 * @param {Row[]} rows
 * @param {Column<Row>[]} columns
 * @param {Sorting} [sorting]
 */
export function table(rows, columns, sorting) {
  const heading = (/** @type {Column<Row>} */ { title, sort, class: style }) => {
    const direction = sort === "name" ? "ascending" : "descending";
    return h(
      "th",
      {
        scope: "col",
        class: style,
        "aria-sort": sort !== undefined && sort === sorting?.current && direction,
      },
      sort && sorting ? button(title, () => sorting.change(sort), { class: "sort" }) : title,
    );
  };
  const line = (/** @type {Row} */ row) =>
    h("tr", {}, ...columns.map((column) => h("td", { class: column.class }, column.cell(row))));
  return h(
    "div",
    { class: "table" },
    h("table", {}, h("thead", {}, h("tr", {}, ...columns.map(heading))), h("tbody", {}, ...rows.map(line))),
  );
}

/**
 * @param {{ offset: number, shown: number, total: number, hasNext: boolean, summary?: string }} page
 * @param {(step: 1 | -1) => void} turn
 */
export function pager({ offset, shown, total, hasNext, summary }, turn) {
  const range = { first: count(offset + 1), last: count(offset + shown), total: count(total) };
  const isPaged = offset > 0 || hasNext;
  return h(
    "div",
    { class: "pager" },
    h("span", { class: "muted" }, summary ?? t("{first}–{last} of {total}", range)),
    isPaged && button(t("Previous"), () => turn(-1), { disabled: offset === 0 }),
    isPaged && button(t("Next"), () => turn(1), { disabled: !hasNext }),
  );
}
