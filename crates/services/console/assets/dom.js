// Elements, and how a page changes: a view is a function that makes all elements anew, and `morph` changes only what
// differs in the page. So the focus, the place in a list and a text that is being typed stay where they are.

const SVG = "http://www.w3.org/2000/svg";
const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onscroll", "onkeydown", "onclose"];
const FIELDS = ["INPUT", "SELECT", "TEXTAREA"];

/** The values that views have given to fields. */
const given = new WeakMap();

function fill(element, properties, children) {
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (value === null || value === undefined || value === false || name === "value") continue;
    if (name.startsWith("on") || name === "checked") element[name] = value;
    else if (name === "style") for (const [key, one] of Object.entries(value)) element.style.setProperty(key, one);
    else element.setAttribute(name, value === true ? "" : value);
  }
  add(element, children);
  // A choice has its value only when its options are there.
  if (properties?.value !== undefined && properties.value !== null) {
    element.value = properties.value;
    given.set(element, element.value);
  }
  return element;
}

function add(element, children) {
  for (const child of children) {
    if (Array.isArray(child)) add(element, child);
    else if (child !== null && child !== undefined && child !== false) element.append(child);
  }
}

/** An element: `h("a.quiet", {href}, "text")`. */
export function h(tag, properties, ...children) {
  const [name, ...classes] = tag.split(".");
  const element = document.createElement(name);
  if (classes.length) element.className = classes.join(" ");
  return fill(element, properties, children);
}

/** The same of a drawing. */
export function svg(tag, properties, ...children) {
  return fill(document.createElementNS(SVG, tag), properties, children);
}

const key = (node) => node.dataset?.key;
const isSame = (a, b) => a.nodeName === b.nodeName && key(a) === key(b);

/** Makes `from` look like `to`. */
export function morph(from, to) {
  if (from.nodeType === Node.TEXT_NODE) {
    if (from.data !== to.data) from.data = to.data;
    return;
  }
  const keeps = (name) => name === "style" || (name === "open" && from.nodeName === "DIALOG");
  for (const { name } of [...from.attributes]) if (!to.hasAttribute(name) && !keeps(name)) from.removeAttribute(name);
  for (const { name, value } of to.attributes) {
    if (!keeps(name) && from.getAttribute(name) !== value) from.setAttribute(name, value);
  }
  // The content policy allows no attribute with styles, but styles that a script sets.
  if (from.style.cssText !== to.style.cssText) from.style.cssText = to.style.cssText;
  for (const name of HANDLERS) if (from[name] !== to[name]) from[name] = to[name];
  children(from, to);
  // A form has its fields as properties, also one of the name `value`.
  if (!FIELDS.includes(from.nodeName)) return;
  // What a person has typed stays until the view gives another value than before.
  const value = given.get(to);
  if (value !== undefined && value !== given.get(from)) {
    if (from.value !== value) from.value = value;
    given.set(from, value);
  }
  if (from.checked !== to.checked) from.checked = to.checked;
}

function children(from, to) {
  const keyed = new Map();
  for (const child of from.childNodes) if (key(child)) keyed.set(key(child), child);
  let at = from.firstChild;
  for (const next of [...to.childNodes]) {
    const match = key(next) ? keyed.get(key(next)) : at;
    if (match && isSame(match, next)) {
      if (match === at) at = at.nextSibling;
      else from.insertBefore(match, at);
      morph(match, next);
    } else {
      from.insertBefore(next, at);
    }
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

const ROW = 35;
const BEYOND = 12;

/**
 * A table of any length, of which only the rows in sight are made. A column is `{name, of, by?, kind?, width?}`: `of` makes
 * the cell, `by` is what rows are sorted by.
 */
export function table(page, { label, columns, id, by = 0, down = false, empty }) {
  const state = { top: 0, tall: 900, by, down, shown: [] };
  const scrolled = (event) => {
    state.top = event.target.scrollTop;
    state.tall = event.target.clientHeight;
    page.update();
  };
  const heading = (column, at) => {
    if (!column.by) return h("th", { class: column.kind, scope: "col" }, column.name);
    const order = state.by === at ? (state.down ? "descending" : "ascending") : null;
    const choose = () => {
      state.down = state.by === at ? !state.down : column.kind === "number";
      state.by = at;
      page.update();
    };
    return h("th", { class: column.kind, scope: "col", "aria-sort": order }, h("button.sort", { type: "button", onclick: choose }, column.name));
  };
  const compare = (a, b) => {
    if (a === b) return 0;
    // What is not known comes last, whatever the order is.
    if (a === null || a === undefined) return 1;
    if (b === null || b === undefined) return -1;
    // A collator would take a tenth of a second for ten thousand names.
    return a < b === state.down ? 1 : -1;
  };
  const gap = (rows) => rows > 0 && h("tr.gap", { "aria-hidden": "true" }, h("td", { colspan: columns.length, style: { height: `${rows * ROW}px` } }));
  const sort = (rows) => {
    const value = columns[state.by].by;
    const how = `${state.by} ${state.down}`;
    if (rows !== state.rows || how !== state.how) {
      const sorted = value ? rows.map((row) => [value(row), row]).sort((a, b) => compare(a[0], b[0])).map((pair) => pair[1]) : rows;
      Object.assign(state, { rows, how, sorted });
    }
    return state.sorted;
  };
  /** The same list of rows is sorted once, however often it is drawn. */
  const view = (rows) => {
    const sorted = sort(rows);
    const first = Math.max(0, Math.min(Math.floor(state.top / ROW) - BEYOND, sorted.length - 1));
    const last = Math.min(sorted.length, first + Math.ceil(state.tall / ROW) + 2 * BEYOND);
    state.shown = sorted.slice(first, last);
    const row = (one, at) => h("tr", { "data-key": id(one), "aria-rowindex": first + at + 2 }, columns.map((column) => h("td", { class: column.kind }, column.of(one))));
    return h("div.scroller", { tabindex: 0, role: "region", "aria-label": label, onscroll: scrolled },
      h("table.rows", { "aria-rowcount": sorted.length + 1 },
        h("colgroup", null, columns.map((column) => h("col", { class: column.kind, style: column.width ? { width: column.width } : {} }))),
        h("thead", null, h("tr", { "aria-rowindex": 1 }, columns.map(heading))),
        h("tbody", null, gap(first), state.shown.map(row), gap(sorted.length - last))),
      sorted.length === 0 && h("p.empty", null, empty ?? "Nothing is here."));
  };
  return { view, shown: () => state.shown };
}

/** A question before something is deleted: its name has to be typed. `open` begins it, and `view` is a part of the page. */
export function deletion(page, { what, name, act, then }) {
  let state = null;
  const set = (next) => {
    state = next;
    page.update();
  };
  const send = async (event) => {
    event.preventDefault();
    if (new FormData(event.target).get("name") !== name) return set({ why: `That is not the name of the ${what}.` });
    try {
      await act();
      then();
    } catch (error) {
      set({ why: error.message });
    }
  };
  const view = () => state && h("dialog", { "aria-labelledby": "delete", onclose: () => set(null) },
    h("form", { onsubmit: send }, h("h2", { id: "delete" }, `Delete the ${what} ${name}?`),
      h("label", null, "This cannot be taken back. Type its name to delete it", h("input", { name: "name", autocomplete: "off", autofocus: true })),
      h("p.bad", { role: "alert" }, state.why),
      h("div.buttons", null, h("button.danger", null, "Delete"), h("button", { type: "button", onclick: () => set(null) }, "Cancel"))));
  return { open: () => set({}), view };
}
