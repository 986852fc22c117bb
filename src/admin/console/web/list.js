// A list that the server searches, sorts and paginates. Its state is part of the URL.

import { get } from "./api.js";
import { empty, field, h, href } from "./dom.js";
import { t } from "./i18n.js";
import { panel } from "./panel.js";
import { pager, table } from "./table.js";

const PAGE_SIZE = 50;
const SEARCH_DELAY_MS = 150;
const REFRESH_MS = 5000;

/**
 * @template {"topics" | "groups" | "dead-letters" | "quotas" | "users"} P
 * @param {import("./types").Visit} visit
 * @param {object} options
 * @param {P} options.path The name of both the page and the API route.
 * @param {{ search: string, none: string, hint: string, system?: string }} options.texts The label of the search
 *   field, the title and hint of an empty list, and the label of the checkbox for system items, if there are any.
 * @param {import("./table.js").Column<import("./types").Queries[P]["items"][number]>[]} options.columns
 * @param {string} [options.sort] The initial order.
 * @param {{ page: string, label: string }} [options.detail] Lets a user who may not list the items open one by name.
 */
export function list({ parameters, signal }, { path, texts, columns, sort = "name", detail }) {
  const state = {
    search: parameters.get("search") ?? "",
    sort: parameters.get("sort") ?? sort,
    offset: Math.max(0, Math.floor(Number(parameters.get("offset"))) || 0),
    system: parameters.has("system"),
  };

  /** @param {Partial<typeof state>} changes */
  function change(changes) {
    if (signal.aborted) return;
    Object.assign(state, { offset: 0 }, changes);
    history.replaceState(null, "", href(path, { ...state, offset: state.offset || null }));
    results.reload();
  }

  async function load() {
    const page = await get(path, { ...state, limit: PAGE_SIZE });
    if (page.items.length > 0 || page.offset === 0) return page;
    // The list has become shorter than the offset.
    state.offset = 0;
    return get(path, { ...state, limit: PAGE_SIZE });
  }

  const results = panel({
    signal,
    load,
    intervalMs: REFRESH_MS,
    whenDenied: () => detail && openByName(detail),
    render({ items, offset, total, warnings }) {
      if (total === 0 && warnings.length > 0)
        return [empty(t("Unknown"), t("The broker groups that have responded have none."))];
      if (total === 0) {
        return [
          state.search
            ? empty(t("No matches"), t("No name contains “{text}”.", { text: state.search }))
            : empty(texts.none, texts.hint),
        ];
      }
      const page = { offset, total, shown: items.length, hasNext: offset + items.length < total };
      return [
        h(
          "div",
          { class: "card" },
          table(items, columns, { current: state.sort, change: (order) => change({ sort: order }) }),
          pager(page, (step) => change({ offset: Math.max(0, state.offset + step * PAGE_SIZE) })),
        ),
      ];
    },
  });

  let typing = 0;
  const label = texts.search;
  const search = h("input", { type: "search", placeholder: label, "aria-label": label, value: state.search });
  search.addEventListener("input", () => {
    clearTimeout(typing);
    typing = setTimeout(() => change({ search: search.value }), SEARCH_DELAY_MS);
  });
  const system = h("input", { type: "checkbox", checked: state.system });
  system.addEventListener("change", () => change({ system: system.checked }));
  const toolbar = h(
    "div",
    { class: "toolbar" },
    search,
    texts.system !== undefined && h("label", {}, system, texts.system),
  );
  return { element: h("div", { class: "stack" }, toolbar, results.element), refresh: results.refresh };
}

/** @param {{ page: string, label: string }} detail */
function openByName({ page, label }) {
  const name = h("input", { required: true });
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    location.hash = href(page, { name: name.value.trim() });
  };
  return h("form", { class: "card toolbar padded", submit }, field(label, name), h("button", {}, t("Open")));
}
