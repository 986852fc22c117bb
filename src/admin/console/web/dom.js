// Builds elements. Strings always become text nodes, so no name or message is ever parsed as markup.

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => void)>} Attributes */

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes A function becomes the listener of the event that its key names.
 * @param {Child[]} children
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== false && value !== undefined)
      element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...present(children));
  return element;
}

/** @param {Child[]} children */
function present(children) {
  return children
    .filter((child) => child !== null && child !== undefined && child !== false)
    .map((child) => (typeof child === "string" ? inOrder(child) : child));
}

/**
 * Shows the characters that change the direction of text as escapes. They could make one name or body read as another.
 * @param {string} text
 */
function inOrder(text) {
  return text.replace(
    /\p{Bidi_Control}/gu,
    (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Replaces the children of `parent`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  parent.replaceChildren(...present(children));
}

/**
 * Makes the children of `parent` equal to `children`, and keeps the nodes that did not change, so that a refresh
 * preserves focus, selection and scroll position. A kept element keeps its listeners: an element whose listener
 * depends on data must have that data in its `data-key` attribute.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  const wanted = present(children).map((child) => (typeof child === "string" ? new Text(child) : child));
  const existing = [...parent.childNodes];
  wanted.forEach((node, index) => {
    const old = existing[index];
    if (!old) parent.append(node);
    else if (old instanceof Element && node instanceof Element && isSameElement(old, node)) {
      for (const { name } of [...old.attributes]) if (!node.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of node.attributes)
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      patch(old, ...node.childNodes);
    } else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
  for (const old of existing.slice(wanted.length)) old.remove();
}

/**
 * @param {Element} a
 * @param {Element} b
 */
function isSameElement(a, b) {
  return a.tagName === b.tagName && a.getAttribute("data-key") === b.getAttribute("data-key");
}

/** @typedef {Record<string, string | number | boolean | null | undefined>} Parameters */

/**
 * Returns a query string with its `?`. Omits empty values.
 * @param {Parameters} parameters
 */
export function queryString(parameters) {
  const entries = Object.entries(parameters).filter(([, value]) => value || value === 0);
  return entries.length
    ? `?${new URLSearchParams(entries.map(([name, value]) => [name, String(value)]))}`
    : "";
}

/**
 * Returns the URL of a page.
 * @param {string} page
 * @param {Parameters} parameters
 */
export function href(page, parameters = {}) {
  return `#/${page}${queryString(parameters)}`;
}

/**
 * @param {string} page
 * @param {string} name
 */
export function link(page, name) {
  return h("a", { href: href(page, { name }) }, name);
}

/**
 * @param {string} label
 * @param {() => void} click
 * @param {Attributes} attributes
 */
export function button(label, click, attributes = {}) {
  return h("button", { type: "button", "data-key": label, click, ...attributes }, label);
}

/**
 * Returns the actions of a table row.
 * @param {unknown} data Everything that their listeners depend on.
 * @param {([label: string, click: () => void] | false)[]} actions
 */
export function rowActions(data, actions) {
  const buttons = actions.map((action) => action && button(...action, { class: "link" }));
  return h("span", { class: "row-actions", "data-key": JSON.stringify(data) }, ...buttons);
}

/**
 * @param {string} text
 * @param {Tone} tone
 */
export function badge(text, tone = "plain") {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * @param {string} label
 * @param {HTMLElement} control
 */
export function field(label, control) {
  return h("label", { class: "field" }, h("span", {}, label), control);
}

/**
 * @param {[value: string, label: string][]} options
 * @param {string} [selected]
 */
export function select(options, selected) {
  return h(
    "select",
    {},
    ...options.map(([value, label]) => h("option", { value, selected: value === selected }, label)),
  );
}

/**
 * @param {string} title
 * @param {Child} subtitle
 * @param {Child[]} actions
 */
export function pageHeader(title, subtitle, ...actions) {
  return h(
    "div",
    { class: "page-header" },
    h("div", {}, h("h1", {}, title), h("p", { class: "muted" }, subtitle)),
    h("div", { class: "actions" }, ...actions),
  );
}

/**
 * @param {string} title
 * @param {Child[]} children
 */
export function card(title, ...children) {
  return h("section", { class: "card", "aria-label": title }, h("h2", {}, title), ...children);
}

/** @param {[label: string, value: string][]} figures */
export function tiles(figures) {
  const tile = (/** @type {[string, string]} */ [label, value]) =>
    h("div", {}, h("dt", {}, label), h("dd", {}, value));
  return h("dl", { class: "tiles" }, ...figures.map(tile));
}

/**
 * @param {string} title
 * @param {string} hint
 */
export function empty(title, hint) {
  return h("div", { class: "empty" }, h("strong", {}, title), h("p", {}, hint));
}
