// The list that the topics and groups pages share. The server filters, sorts and pages the rows, so the browser does the
// same work for any size of cluster. The URL holds the filter, order and page.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, plural } from "../lib/format.js";
import { button, callout, checkbox, emptyState, loading, searchBox } from "../lib/ui.js";

const PAGE_ROWS = 50;
const POLL_MS = 5000;
/** The server reuses a snapshot for 2 s, so this is the earliest time for a second sample. */
const SECOND_SAMPLE_MS = 2200;
/** Older data is labeled with its age. */
const NOTICEABLE_AGE_MS = 45_000;

/**
 * Creates a list of the rows at `url`, and returns its view.
 *
 * A column is `{name, sort, render, kind?, width?, worstFirst?}`, where `sort` is the server's name for it. `noun` names
 * one row. `summary(totals)` renders the figures above the list, and `empty()` renders a cluster without any rows.
 * `needsSecondSample(result)` returns whether the result lacks values that are computed from two samples.
 */
export function pagedList(page, { url, label, noun, id, columns, defaultSort, summary, empty, needsSecondSample }) {
  const startsDescending = (column) => Boolean(column.worstFirst || column.kind?.includes("number"));
  const options = readOptions(page.query, columns, defaultSort, startsDescending);
  const source = listSource(page, url, options, needsSecondSample);
  const change = (changes) => {
    Object.assign(options, { page: 1 }, changes);
    const isDefault = options.sort === defaultSort && options.descending === startsDescending(columns.find(({ sort }) => sort === defaultSort));
    const order = isDefault ? {} : { sort: options.sort, order: options.descending ? "desc" : "asc" };
    page.setQuery({ find: options.find, internal: options.internal, ...order, page: options.page > 1 && options.page }, { replace: true });
    source.browse();
    page.update();
  };
  const heading = (column) => {
    const isSorted = column.sort === options.sort;
    const onclick = () => change({ sort: column.sort, descending: isSorted ? !options.descending : startsDescending(column) });
    return h("th", { class: column.kind, scope: "col", "aria-sort": isSorted && (options.descending ? "descending" : "ascending") },
      h("button.sort", { type: "button", onclick }, column.name));
  };
  const table = (rows) => h("div.scroller.paged", { tabindex: 0, role: "region", "aria-label": label },
    h("table.rows", null,
      h("colgroup", null, columns.map(({ kind, width }) => h("col", { class: kind, style: width ? { width } : {} }))),
      h("thead", null, h("tr", null, columns.map(heading))),
      h("tbody", null, rows.map((row) => h("tr", { "data-key": id(row) }, columns.map(({ kind, render }) => h("td", { class: kind }, render(row))))))));
  const noMatches = () => emptyState({
    icon: "Search",
    title: `No ${noun} matches "${options.find}"`,
    action: button("Clear filter", { icon: "X", onclick: () => change({ find: "" }) }),
  });
  const tools = (result) => h("div.tools", { "data-key": "tools" },
    searchBox(`Filter ${noun}s by name`, { value: options.find, oninput: (event) => change({ find: event.target.value }) }),
    (result?.internal > 0 || options.internal) && checkbox(`Show internal ${noun}s (${count(result?.internal)})`, {
      checked: options.internal,
      onchange: (event) => change({ internal: event.target.checked }),
    }),
    result && h("span.muted.end", { role: "status" }, plural(result.total, noun),
      result.age_ms > NOTICEABLE_AGE_MS && `, as of ${duration(result.age_ms / 1000)} ago`));
  const content = (result) => {
    if (!result.rows.length) return h("div.card", null, result.isFiltered ? noMatches() : empty());
    return [table(result.rows), pager(result, change)];
  };
  return () => {
    const { result } = source;
    return [
      result && summary(result.summary),
      tools(result),
      result?.warnings.length > 0 && callout("info", result.warnings.map((warning) => h("p", null, warning))),
      result ? content(result) : loading(page),
    ];
  };
}

function readOptions(query, columns, defaultSort, startsDescending) {
  const column = columns.find(({ sort }) => sort === query.get("sort")) ?? columns.find(({ sort }) => sort === defaultSort);
  return {
    find: query.get("find") ?? "",
    internal: query.has("internal"),
    sort: column.sort,
    descending: query.has("order") ? query.get("order") === "desc" : startsDescending(column),
    page: Math.max(1, Math.min(Number.parseInt(query.get("page")) || 1, 1e6)),
  };
}

/** Loads the page that `options` selects: first from the server's cached snapshot, and then repeatedly from the cluster. */
function listSource(page, url, options, needsSecondSample) {
  let isBrowseFailing = false;
  let hasSampledTwice = false;
  const load = async (cached) => {
    const requested = JSON.stringify(options);
    const { page: number, ...parameters } = options;
    const offset = (number - 1) * PAGE_ROWS;
    const result = await get(url, { ...parameters, offset, limit: PAGE_ROWS, cached }, page.signal);
    if (requested !== JSON.stringify(options)) return;
    const pages = Math.max(1, Math.ceil(result.total / PAGE_ROWS));
    if (number > pages) {
      options.page = pages;
      return load(cached);
    }
    source.result = { ...result, offset, number, pages, isFiltered: Boolean(parameters.find) };
  };
  const loadCached = async () => {
    isBrowseFailing = true;
    await load(true);
    isBrowseFailing = false;
  };
  const loadCurrent = async () => {
    await load(false);
    // A job's error stays on the page until that job has succeeded.
    if (isBrowseFailing) await source.browse();
    if (hasSampledTwice || !source.result || !needsSecondSample?.(source.result)) return;
    hasSampledTwice = true;
    setTimeout(() => page.signal.aborted || page.attempt(loadCurrent), SECOND_SAMPLE_MS);
  };
  const source = { result: null, browse: () => page.attempt(loadCached) };
  source.browse().then(() => page.every(POLL_MS, loadCurrent));
  return source;
}

function pager({ offset, rows, total, number, pages }, change) {
  if (pages === 1) return null;
  const step = (label, icon, to) => {
    const exists = to >= 1 && to <= pages;
    const onclick = () => {
      if (!exists) return;
      change({ page: to });
      scrollTo(0, 0);
    };
    return button(label, { icon, iconOnly: true, small: true, "aria-disabled": String(!exists), onclick });
  };
  return h("nav.tools.pager", { "aria-label": "Pagination", "data-key": "pager" },
    h("span.muted", null, `${count(offset + 1)}–${count(offset + rows.length)} of ${count(total)}`),
    h("span.muted.end", null, `Page ${count(number)} of ${count(pages)}`),
    step("Previous page", "ChevronLeft", number - 1),
    step("Next page", "ChevronRight", number + 1));
}
