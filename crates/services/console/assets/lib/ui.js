// The components that all pages are built from. Each function returns elements and keeps no state.

import * as icons from "../vendor/icons.js";
import { h, svg } from "./dom.js";

/** Renders a decorative icon. `name` is one of the icons in libraries/bundle.mjs. */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, icons[name].map(([tag, attributes]) => svg(tag, attributes)));
}

/**
 * Renders a button, or a link that looks like one if `href` is given. `kind` is "primary", "danger" or "ghost". With
 * `iconOnly`, the label becomes the tooltip and accessible name. Other properties go to the element.
 */
export function button(label, { kind, icon: iconName, iconOnly, small, ...properties } = {}) {
  const classes = ["button", kind, small && "small", iconOnly && "icon-only"].filter(Boolean).join(" ");
  const name = iconOnly ? { "aria-label": label, title: label } : {};
  const [tag, type] = properties.href ? ["a", null] : ["button", "button"];
  return h(tag, { class: classes, type, ...name, ...properties }, iconName && icon(iconName), !iconOnly && label);
}

/** Renders a short status label. `tone` is "good", "warn", "bad" or "info", or is omitted for a neutral label. */
export const badge = (text, tone, title) => h("span", { class: `tag ${tone ?? ""}`, title }, text);

/** Renders the top of a page. `parent` is the `{label, href}` of the list that a detail page belongs to. */
export function pageHeader({ title, parent, badges, subtitle, actions }) {
  return h("header.page-header", null,
    h("div", null,
      parent && h("nav.breadcrumb", { "aria-label": "Breadcrumb" }, h("a", { href: parent.href }, parent.label), icon("ChevronRight")),
      h("div.title", null, h("h1", null, title), badges),
      subtitle && h("p.muted", null, subtitle)),
    h("div.actions", null, actions));
}

/** Renders links to the views of a page. An item is `{label, href, current, count?}`; falsy items are skipped. */
export function tabs(label, items) {
  const tab = (item) => h("a", { href: item.href, "aria-current": item.current ? "page" : null }, item.label, item.count > 0 && badge(item.count));
  return h("div.tabs", null, h("nav", { "aria-label": label }, items.filter(Boolean).map(tab)));
}

/** Renders a titled panel. With `flush`, the content (usually a table) extends to the panel's edges. */
export function card({ title, subtitle, actions, flush }, ...children) {
  return h("section", { class: flush ? "card flush" : "card", "data-key": typeof title === "string" ? `card ${title}` : null },
    title && h("div.card-header", null, h("div", null, h("h2", null, title), subtitle && h("p.muted", null, subtitle)), h("div.actions", null, actions)),
    h("div.card-body", null, children));
}

/** Arranges cards in as many columns as fit. */
export const grid = (...children) => h("div.grid", null, children);

/** Renders key figures. An item is `{label, value, hint?, href?, tone?}`; falsy items are skipped. */
export function stats(items) {
  const stat = ({ label, value, hint, href, tone }) => h(href ? "a.stat" : "div.stat", { href },
    h("span.label", null, label), h("strong", { class: tone }, value), hint && h("span.hint", null, hint));
  return h("div.stats", null, items.filter(Boolean).map(stat));
}

/** Explains why there is nothing to show, and what to do about it. */
export function emptyState({ icon: iconName = "Inbox", title, text, action }) {
  return h("div.empty-state", null, h("span.emblem", null, icon(iconName)), h("p.title", null, title), text && h("p.muted", null, text), action);
}

/** Renders the placeholder for data that has not loaded. The layout shows the reason if loading failed. */
export function loading(page) {
  if (page.isDenied) return emptyState({ icon: "Lock", title: "You are not allowed to view this" });
  if (page.errorMessage) return emptyState({ icon: "CircleAlert", title: "No data available" });
  return h("div.loading", null, h("span.spinner", { "aria-hidden": "true" }), "Loading …");
}

const CALLOUT_ICONS = { info: "Info", good: "CircleCheck", warn: "TriangleAlert", bad: "CircleAlert" };

/** Renders a highlighted message. `tone` is "info", "good", "warn" or "bad". */
export function callout(tone, ...children) {
  return h("div", { class: `callout ${tone}`, role: tone === "bad" ? "alert" : null }, icon(CALLOUT_ICONS[tone]), h("div", null, children));
}

/** Renders a form control with its label, and optionally a hint below it. */
export function field(label, control, hint) {
  return h("div.field", null, h("label", null, h("span", null, label), control), hint && h("p.hint", null, hint));
}

/** Renders a drop-down list. An option is a value or `[value, label]`. */
export function select(options, properties) {
  return h("select", properties, options.map((option) => (Array.isArray(option) ? h("option", { value: option[0] }, option[1]) : h("option", null, option))));
}

export const checkbox = (label, properties) => h("label.check", null, h("input", { type: "checkbox", ...properties }), label);

/** Renders a search field. `label` is also its placeholder. */
export function searchBox(label, properties) {
  return h("div.search", null, icon("Search"),
    h("input", { type: "search", "aria-label": label, placeholder: label, autocomplete: "off", spellcheck: "false", ...properties }));
}

/** Renders mutually exclusive options as a row of buttons. An option is `[value, label]`. */
export function segmented(label, options, current, onChange) {
  return h("div.segmented", { role: "group", "aria-label": label },
    options.map(([value, text]) => h("button", { type: "button", "aria-pressed": String(value === current), onclick: () => onChange(value) }, text)));
}

/** Renders `[name, value]` pairs; falsy pairs are skipped. */
export function details(pairs) {
  return h("dl.details", null, pairs.filter(Boolean).map(([name, value]) => h("div", null, h("dt", null, name), h("dd", null, value))));
}

/**
 * Renders a short table; see `table` in dom.js for long, sortable ones. A column is `{name, render, kind?}`, where `kind`
 * lists any of "number", "wide" (hidden on phones) and "row-actions". `empty` is shown if there are no rows.
 */
export function simpleTable({ label, columns, rows, id, empty }) {
  if (!rows.length) return empty ?? null;
  const heading = ({ name, kind }) => h("th", { class: kind, scope: "col" }, kind === "row-actions" ? h("span.visually-hidden", null, name) : name);
  return h("div.scroller.compact", { tabindex: 0, role: "region", "aria-label": label },
    h("table.rows", null,
      h("thead", null, h("tr", null, columns.map(heading))),
      h("tbody", null, rows.map((row) => h("tr", { "data-key": id?.(row) }, columns.map((column) => h("td", { class: column.kind }, column.render(row))))))));
}

/** Renders a bar for progress or usage. With `isUsage`, a nearly full bar is red. */
export function bar(used, total, label, { isUsage = true } = {}) {
  const percent = total ? Math.round(Math.min(1, used / total) * 100) : 0;
  return h("span", { class: isUsage && percent > 90 ? "bar full" : "bar", role: "img", "aria-label": `${label}: ${percent}%` },
    h("span", { style: { width: `${percent}%` } }));
}
