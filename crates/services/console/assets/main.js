// Application layout: routing, login, keyboard shortcuts and the stale data warning.

import { ApiError, buildUrl, get, post, remove } from "./ask.js";
import { access } from "./access.js";
import { cluster } from "./cluster.js";
import { h, morph } from "./dom.js";
import { group } from "./group.js";
import { groups } from "./groups.js";
import { overview } from "./overview.js";
import { sql } from "./sql.js";
import { topic } from "./topic.js";
import { topics } from "./topics.js";
import { time } from "./words.js";

const NAV_ITEMS = [
  ["", "Overview", "o"],
  ["topics", "Topics", "t"],
  ["groups", "Groups", "g"],
  ["sql", "SQL", "s"],
  ["cluster", "Cluster", "c"],
  ["access", "Access", "a"],
];
const PAGES = { "": overview, topics, groups, sql, cluster, access };
const DETAIL_PAGES = { topics: topic, groups: group };

/** A polling job waits this many times as long as its last run took. A page can have two jobs. */
const BACKOFF_FACTOR = 200;
const BACKOFF_MAX_MS = 30_000;

const app = document.getElementById("app");
const state = { session: null, loginMethods: null, login: null, help: false };
let page = null;
let isRenderScheduled = false;

/** The current page: its URL, the jobs that poll while it is visible, and a way to request a redraw. */
class Page {
  #abortController = new AbortController();
  #timers = new Set();
  /** Jobs that are currently failing, each with its error message and the time of its last success. */
  #failures = new Map();
  #lastSuccess = new Map();

  constructor(parts, query) {
    this.parts = parts;
    this.query = query;
  }

  /** The user's session. Read-only until it has loaded, so that no forbidden action is offered. */
  get session() {
    return state.session ?? { read_only: true };
  }

  get signal() {
    return this.#abortController.signal;
  }

  get errorMessage() {
    return this.#failures.values().next().value?.errorMessage ?? null;
  }

  get since() {
    return this.#failures.values().next().value?.since ?? null;
  }

  update() {
    if (page === this) draw();
  }

  /**
   * Runs a job now and then repeatedly. Polling pauses while the tab is hidden and backs off when responses are slow,
   * so that an open page uses at most 1% of a server core.
   */
  every(millis, job) {
    const poll = async () => {
      if (this.signal.aborted) return;
      const startedAt = performance.now();
      if (!document.hidden) await this.attempt(job);
      const remaining = Math.min(BACKOFF_MAX_MS, BACKOFF_FACTOR * (performance.now() - startedAt));
      if (!this.signal.aborted) this.#timers.add(setTimeout(poll, Math.max(millis, remaining)));
    };
    // Defer the first run until the page has been constructed.
    queueMicrotask(poll);
  }

  /** Runs a job once and records its error if it fails. */
  async attempt(job) {
    try {
      await job();
      this.#failures.delete(job);
      this.#lastSuccess.set(job, Date.now());
    } catch (error) {
      if (error.name === "AbortError" || this.signal.aborted) return;
      if (error instanceof ApiError && error.status === 401) state.login ?? showLogin(null);
      else if (!(error instanceof ApiError)) console.error(error);
      this.#failures.set(job, { errorMessage: error.message, since: this.#lastSuccess.get(job) ?? null });
    }
    this.update();
  }

  /** Navigates to another page. */
  go(url) {
    go(url);
  }

  /** Stores parameters in the URL, so that the view can be shared. */
  setQuery(parameters) {
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(parameters)) if (value) query.set(name, value);
    const url = query.size ? `${location.pathname}?${query}` : location.pathname;
    if (url !== location.pathname + location.search) history.pushState(null, "", url);
    this.query = query;
  }

  dispose() {
    this.#abortController.abort();
    this.#timers.forEach(clearTimeout);
  }
}

function draw() {
  if (isRenderScheduled) return;
  isRenderScheduled = true;
  requestAnimationFrame(() => {
    isRenderScheduled = false;
    morph(app, h("div", { id: "app" }, state.login ? loginPage() : frame()));
    for (const dialog of app.querySelectorAll("dialog:not([open])")) dialog.showModal();
  });
}

function frame() {
  const current = page.parts[0] ?? "";
  const link = ([name, title, key]) => h("a", { href: `/${name}`, "aria-current": name === current ? "page" : null, title: `${title} (g, then ${key})` }, title);
  return [
    h("a.skip", { href: "#main" }, "Skip to content"),
    h("header.side", null,
      h("a.brand", { href: "/" }, h("img", { src: "/assets/icon.svg", alt: "", width: 22, height: 22 }), "Thalweg"),
      h("nav", { "aria-label": "Pages" }, NAV_ITEMS.filter(([name]) => name !== "sql" || state.session?.has_sql).map(link)),
      accountMenu()),
    h("main", { id: "main", tabindex: -1 }, notice(), page.view()),
    state.help && help(),
  ];
}

/** Renders a warning when the displayed data is stale. */
function notice() {
  return h("div.notice", { role: "status" }, page.errorMessage && h("p", null,
    page.since ? `Last updated at ${time(page.since, false)}: ` : "", page.errorMessage));
}

function accountMenu() {
  const { session } = state;
  const theme = document.documentElement.dataset.theme;
  const next = { undefined: "light", light: "dark", dark: undefined }[theme];
  const change = () => {
    setTheme(next);
    draw();
  };
  return h("div.account", null,
    session?.read_only && h("span.tag", { title: "The console was started with --console-read-only" }, "read-only"),
    session && h("span.user", { title: session.user }, session.user.replace(/^User:/, "")),
    session?.can_log_in && h("button.muted", { type: "button", onclick: session.user === "User:ANONYMOUS" ? () => showLogin(null) : logOut }, session.user === "User:ANONYMOUS" ? "Log in" : "Log out"),
    h("button.muted", { type: "button", onclick: change, title: "Theme" }, { undefined: "Theme: system", light: "Theme: light", dark: "Theme: dark" }[theme]),
    h("button.muted.keys", { type: "button", onclick: () => showHelp(true) }, "Shortcuts: ?"));
}

function setTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
  try {
    localStorage.setItem("theme", theme ?? "");
  } catch {
    // Without local storage, the theme applies only until the page is reloaded.
  }
}

function loginPage() {
  const submit = async (event) => {
    event.preventDefault();
    const fields = new FormData(event.target);
    try {
      await post("/api/session", { user: fields.get("user"), password: fields.get("password") });
      state.login = null;
      await start();
    } catch (error) {
      showLogin(error.message);
    }
  };
  const head = [
    h("h1", null, h("img", { src: "/assets/icon.svg", alt: "", width: 28, height: 28 }), "Thalweg"),
    h("p.muted", null, "Log in with your Kafka credentials. Your ACLs determine what you can see and do."),
    state.loginMethods.provider && h("a.button.primary", { href: buildUrl("/api/login", { then: location.pathname + location.search }) }, "Log in with SSO"),
  ];
  if (!state.loginMethods.password) return h("main.login", { id: "main" }, h("div.form", null, head, h("p.bad", { role: "alert" }, state.login.errorMessage)));
  return h("main.login", { id: "main" },
    h("form", { onsubmit: submit }, head,
      h("label", null, "Username", h("input", { name: "user", autocomplete: "username", required: true, autofocus: true })),
      h("label", null, "Password", h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
      h("p.bad", { role: "alert" }, state.login.errorMessage),
      h("button.primary", null, "Log in")));
}

async function showLogin(errorMessage) {
  state.loginMethods ??= await get("/api/logins").catch(() => ({ password: true }));
  state.login = { errorMessage };
  draw();
}

async function logOut() {
  await remove("/api/session");
  await start();
}

const SHORTCUTS = [
  ["/", "Focus the search or filter field"],
  ["g, then o t g s c a", "Go to Overview, Topics, Groups, SQL, Cluster, Access"],
  ["j, k", "Next row, previous row"],
  ["Enter", "Open the selected row"],
  ["Escape", "Close the dialog or panel"],
  ["?", "Show keyboard shortcuts"],
];

function help() {
  return h("dialog", { "aria-labelledby": "keys", onclose: () => showHelp(false) },
    h("h2", { id: "keys" }, "Keyboard shortcuts"),
    h("dl.keys", null, SHORTCUTS.map(([key, description]) => h("div", null, h("dt", null, h("kbd", null, key)), h("dd", null, description)))),
    h("form", { method: "dialog" }, h("button", null, "Close")));
}

function showHelp(isVisible) {
  state.help = isVisible;
  draw();
}

function open() {
  page?.dispose();
  const parts = pathSegments(location.pathname);
  const [section = "", ...remaining] = parts;
  const createPage = (remaining.length && DETAIL_PAGES[section]) || PAGES[section] || notFound;
  page = new Page(parts, new URLSearchParams(location.search));
  const created = createPage(page);
  page.view = created.view;
  document.title = `${created.title} · Thalweg`;
  draw();
}

/** Splits a path into decoded segments. A path that cannot be decoded matches no page. */
function pathSegments(pathname) {
  try {
    return pathname.split("/").filter(Boolean).map(decodeURIComponent);
  } catch {
    return [pathname];
  }
}

function notFound() {
  return { title: "Not found", view: () => [h("h1", null, "Page not found"), h("p", null, h("a", { href: "/" }, "Go to Overview"))] };
}

function go(url) {
  history.pushState(null, "", url);
  open();
  scrollTo(0, 0);
  // Move the focus so that a screen reader starts reading the new page.
  document.getElementById("main")?.focus({ preventScroll: true });
}

/** Renders the page immediately, then loads the session. */
async function start() {
  open();
  try {
    state.session = await get("/api/session");
    draw();
  } catch (error) {
    if (error.status === 401) return state.login ?? showLogin(null);
    // The page displays the error itself. Retry later.
    setTimeout(() => state.session || start(), 3000);
  }
}

document.addEventListener("click", (event) => {
  const link = event.target.closest?.("a[href^='/']");
  const isPage = link && !link.hasAttribute("download") && !link.getAttribute("href").startsWith("/api/");
  if (!isPage || event.defaultPrevented || event.button || event.metaKey || event.ctrlKey || event.shiftKey) return;
  event.preventDefault();
  go(link.getAttribute("href"));
});

let isPrefixPending = false;
document.addEventListener("keydown", (event) => {
  if (event.metaKey || event.ctrlKey || event.altKey || state.login) return;
  if (event.target.matches("input, textarea, select")) return;
  const hadPrefix = isPrefixPending;
  isPrefixPending = event.key === "g" && !hadPrefix;
  const section = hadPrefix && NAV_ITEMS.find(([, , key]) => key === event.key);
  if (section) return go(`/${section[0]}`);
  if (event.key === "Escape" && !document.querySelector("dialog[open]")) document.querySelector("aside.record .head button")?.click();
  if (event.key === "?") showHelp(true);
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector("main input[type=search], main input")?.focus();
  }
  if (event.key === "j" || event.key === "k") focusRow(event.key === "j" ? 1 : -1);
});

/** Moves the focus to the first link or button of the next or previous table row. */
function focusRow(delta) {
  const rows = [...document.querySelectorAll("main tbody tr[data-key]")];
  const index = rows.findIndex((row) => row.contains(document.activeElement));
  const next = rows[index < 0 ? 0 : index + delta]?.querySelector("a, button");
  next?.focus();
  next?.scrollIntoView({ block: "nearest" });
}

addEventListener("popstate", open);
document.addEventListener("visibilitychange", () => document.hidden || page?.update());
try {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {
  // Local storage is unavailable; use the system theme.
}
start();
