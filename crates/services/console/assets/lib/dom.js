// DOM helpers. A view is a function that builds all of its elements from scratch, and `morph` applies only the
// differences to the page. This preserves focus, scroll position and partially typed input.

import { withPrefix } from "./cluster.js";

const SVG = "http://www.w3.org/2000/svg";
const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onscroll", "onkeydown", "onclose"];
const FIELDS = ["INPUT", "SELECT", "TEXTAREA"];

/** The value that a view last assigned to each form field. */
const assignedValues = new WeakMap();

function fill(element, properties, children) {
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (value === null || value === undefined || value === false || name === "value") continue;
    if (name.startsWith("on") || name === "checked" || name === "props") element[name] = value;
    else if (name === "style") for (const [key, item] of Object.entries(value)) element.style.setProperty(key, item);
    else if (name === "href") element.setAttribute(name, withPrefix(value));
    else element.setAttribute(name, value === true ? "" : value);
  }
  add(element, children);
  // A select element accepts a value only after its options have been added.
  if (properties?.value !== undefined && properties.value !== null) {
    element.value = properties.value;
    assignedValues.set(element, element.value);
  }
  return element;
}

function add(element, children) {
  for (const child of children) {
    if (Array.isArray(child)) add(element, child);
    else if (child !== null && child !== undefined && child !== false) element.append(child);
  }
}

/**
 * Creates an HTML element, for example `h("a.muted", {href}, "text")`. A custom element gets its data through the
 * property `props`, and manages its own children.
 */
export function h(tag, properties, ...children) {
  const [name, ...classes] = tag.split(".");
  const element = document.createElement(name);
  if (classes.length) element.className = classes.join(" ");
  return fill(element, properties, children);
}

/** Creates an SVG element. */
export function svg(tag, properties, ...children) {
  return fill(document.createElementNS(SVG, tag), properties, children);
}

const key = (node) => node.dataset?.key;
const isSame = (a, b) => a.nodeName === b.nodeName && key(a) === key(b);

/** Updates `from` in place to match `to`. */
export function morph(from, to) {
  if (from.nodeType === Node.TEXT_NODE) {
    if (from.data !== to.data) from.data = to.data;
    return;
  }
  const isPreserved = (name) => name === "style" || (name === "open" && ["DIALOG", "DETAILS"].includes(from.nodeName));
  for (const { name } of [...from.attributes]) if (!to.hasAttribute(name) && !isPreserved(name)) from.removeAttribute(name);
  for (const { name, value } of to.attributes) {
    if (!isPreserved(name) && from.getAttribute(name) !== value) from.setAttribute(name, value);
  }
  // The content security policy blocks style attributes, but allows styles set from a script.
  if (from.style.cssText !== to.style.cssText) from.style.cssText = to.style.cssText;
  for (const name of HANDLERS) if (from[name] !== to[name]) from[name] = to[name];
  if (to.props) from.props = to.props;
  else children(from, to);
  // A form exposes its fields as properties, so `value` on a form could be a field with that name.
  if (!FIELDS.includes(from.nodeName)) return;
  // Keep the user's input until the view assigns a different value.
  const value = assignedValues.get(to);
  if (value !== undefined && value !== assignedValues.get(from)) {
    if (from.value !== value) from.value = value;
    assignedValues.set(from, value);
  }
  // A checkbox without a handler keeps the user's choice.
  if ((to.onchange || to.oninput || to.onclick) && from.checked !== to.checked) from.checked = to.checked;
}

function children(from, to) {
  const keyed = new Map();
  for (const child of from.childNodes) if (key(child)) keyed.set(key(child), child);
  let position = from.firstChild;
  for (const next of [...to.childNodes]) {
    const match = key(next) ? keyed.get(key(next)) : position;
    if (match && isSame(match, next)) {
      if (match === position) position = position.nextSibling;
      else from.insertBefore(match, position);
      morph(match, next);
    } else {
      from.insertBefore(next, position);
    }
  }
  while (position) {
    const next = position.nextSibling;
    position.remove();
    position = next;
  }
}

/** The height of a table row in pixels, as in console.css. */
const ROW_HEIGHT = 40;
const OVERSCAN_ROWS = 12;

/**
 * Creates a virtualized table that renders only the visible rows. A column is `{name, render, sortBy?, kind?, width?}`:
 * `render` returns a cell's content, and `sortBy` returns a row's sort key. `empty` is a message, or a function that
 * renders one.
 */
export function table(page, { label, columns, id, sortColumn = 0, descending = false, empty }) {
  const state = { top: 0, height: 900, sortColumn, descending, visibleRows: [] };
  const onScroll = (event) => {
    state.top = event.target.scrollTop;
    state.height = event.target.clientHeight;
    page.update();
  };
  const heading = (column, position) => {
    if (!column.sortBy) return h("th", { class: column.kind, scope: "col" }, column.name);
    const order = state.sortColumn === position ? (state.descending ? "descending" : "ascending") : null;
    const toggleSort = () => {
      state.descending = state.sortColumn === position ? !state.descending : column.kind === "number";
      state.sortColumn = position;
      page.update();
    };
    return h("th", { class: column.kind, scope: "col", "aria-sort": order }, h("button.sort", { type: "button", onclick: toggleSort }, column.name));
  };
  const compare = (a, b) => {
    if (a === b) return 0;
    // Unknown values sort last in both directions.
    if (a === null || a === undefined) return 1;
    if (b === null || b === undefined) return -1;
    // Intl.Collator would take about 100 ms for 10,000 names.
    return a < b === state.descending ? 1 : -1;
  };
  const gap = (rows) => rows > 0 && h("tr.gap", { "aria-hidden": "true" }, h("td", { colspan: columns.length, style: { height: `${rows * ROW_HEIGHT}px` } }));
  const sort = (rows) => {
    const value = columns[state.sortColumn].sortBy;
    const sortKey = `${state.sortColumn} ${state.descending}`;
    if (rows !== state.rows || sortKey !== state.sortKey) {
      const sorted = value ? rows.map((row) => [value(row), row]).sort((a, b) => compare(a[0], b[0])).map((pair) => pair[1]) : rows;
      Object.assign(state, { rows, sortKey, sorted });
    }
    return state.sorted;
  };
  /** Renders the table. The sort order is cached while `rows` is the same array. */
  const view = (rows) => {
    const sorted = sort(rows);
    const first = Math.max(0, Math.min(Math.floor(state.top / ROW_HEIGHT) - OVERSCAN_ROWS, sorted.length - 1));
    const last = Math.min(sorted.length, first + Math.ceil(state.height / ROW_HEIGHT) + 2 * OVERSCAN_ROWS);
    state.visibleRows = sorted.slice(first, last);
    const row = (item, position) => h("tr", { "data-key": id(item), "aria-rowindex": first + position + 2 }, columns.map((column) => h("td", { class: column.kind }, column.render(item))));
    return h("div.scroller", { tabindex: 0, role: "region", "aria-label": label, onscroll: onScroll },
      h("table.rows", { "aria-rowcount": sorted.length + 1 },
        h("colgroup", null, columns.map((column) => h("col", { class: column.kind, style: column.width ? { width: column.width } : {} }))),
        h("thead", null, h("tr", { "aria-rowindex": 1 }, columns.map(heading))),
        h("tbody", null, gap(first), state.visibleRows.map(row), gap(sorted.length - last))),
      sorted.length === 0 && (typeof empty === "function" ? empty() : h("p.empty", null, empty ?? "No data.")));
  };
  return { view, sort, visibleRows: () => state.visibleRows };
}
