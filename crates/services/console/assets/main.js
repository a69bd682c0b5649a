// Application layout: routing, login, keyboard shortcuts and the stale data warning.

import { ApiError, buildUrl, decodeSegment, get, post, remove } from "./lib/api.js";
import { CLUSTER_NAME, CLUSTER_PREFIX, currentPath, switchCluster, withPrefix } from "./lib/cluster.js";
import { h, morph } from "./lib/dom.js";
import { time } from "./lib/format.js";
import { badge, button, callout, emptyState, field, icon, loading, select } from "./lib/ui.js";

/**
 * The console's sections, in the order of the navigation. `list` loads the page at `/PATH`, and `detail` loads the page
 * for longer paths. `key` follows `g` in the keyboard shortcut.
 */
const SECTIONS = [
  { path: "", title: "Overview", icon: "LayoutDashboard", key: "o", list: async () => (await import("./pages/overview.js")).overview },
  { path: "topics", title: "Topics", icon: "Layers", key: "t", list: async () => (await import("./pages/topics.js")).topics, detail: async () => (await import("./pages/topic.js")).topic },
  { path: "groups", title: "Consumer groups", icon: "Users", key: "g", list: async () => (await import("./pages/groups.js")).groups, detail: async () => (await import("./pages/group.js")).group },
  { path: "schemas", title: "Schemas", icon: "FileJson", key: "r", list: async () => (await import("./pages/schemas.js")).schemas, detail: async () => (await import("./pages/subject.js")).subject },
  { path: "sql", title: "SQL", icon: "SquareTerminal", key: "s", list: async () => (await import("./pages/sql.js")).sql, isAvailable: (session) => session.has_sql },
  { path: "lineage", title: "Lineage", icon: "Workflow", key: "l", list: async () => (await import("./pages/lineage.js")).lineage },
  { path: "connect", title: "Connect", icon: "Cable", key: "n", list: async () => (await import("./pages/connect.js")).connect, detail: async () => (await import("./pages/connector.js")).connector },
  { path: "transactions", title: "Transactions", icon: "ArrowLeftRight", key: "x", list: async () => (await import("./pages/transactions.js")).transactions },
  { path: "mirrors", title: "Mirrors", icon: "Copy", key: "m", list: async () => (await import("./pages/mirrors.js")).mirrors, detail: async () => (await import("./pages/mirror.js")).mirror },
  { path: "cluster", title: "Cluster", icon: "Server", key: "c", list: async () => (await import("./pages/cluster.js")).cluster },
  { path: "access", title: "Security", icon: "Shield", key: "a", list: async () => (await import("./pages/access.js")).access },
];

const TOAST_MS = 6000;
const ANONYMOUS = "User:ANONYMOUS";
const SESSION_ENDED = "Your session has ended. It has expired, your password has changed, or you have logged out.";
/** A polling job waits this many times as long as the fastest of its recent runs took. A page can have two jobs. */
const BACKOFF_FACTOR = 200;
const BACKOFF_RUNS = 4;
const BACKOFF_MAX_MS = 30_000;

const app = document.getElementById("app");
const state = { session: null, clusters: [CLUSTER_NAME], loginMethods: null, login: null, help: false, isMenuOpen: false, toast: null };
/** The tabs of a browser share one session. Each announces the user that it has loaded, or null after a logout. */
const otherTabs = new BroadcastChannel(`session ${CLUSTER_NAME}`);
let page = null;
let isRenderScheduled = false;

/** The current page: its URL, the jobs that poll while it is visible, and a way to request a redraw. */
class Page {
  #abortController = new AbortController();
  /** The timer of each polling job. */
  #timers = new Map();
  /** Jobs that are currently failing, each with its error message and the time of its last success. */
  #failures = new Map();
  #lastSuccess = new Map();
  view = () => loading(this);
  /** Renders the page's open dialog, if any. See `openDialog`. */
  dialog = null;
  /** Whether the page stays when the session ends, because it shows something that cannot be loaded again. */
  isPinned = false;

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

  /** Whether the failure that `errorMessage` describes is a missing permission. */
  get isDenied() {
    return this.#failures.values().next().value?.isDenied ?? false;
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
    let durations = [];
    const poll = async () => {
      if (this.signal.aborted) return;
      const isVisible = !document.hidden;
      if (isVisible) {
        const startedAt = performance.now();
        await this.attempt(job);
        durations = [...durations, performance.now() - startedAt].slice(-BACKOFF_RUNS);
      }
      // One slow run says little about the server's cost. The first, for example, competes with loading the page.
      const backoff = isVisible && durations.length > 1 ? Math.min(BACKOFF_MAX_MS, BACKOFF_FACTOR * Math.min(...durations)) : 0;
      if (!this.signal.aborted) this.#timers.set(job, setTimeout(poll, Math.max(millis, backoff)));
    };
    this.#timers.set(job, null);
    // Defer the first run until the page has been constructed.
    queueMicrotask(poll);
  }

  /** Runs every polling job now, for example after a change. Runs them again soon, as other brokers may trail. */
  refresh() {
    const runAll = () => this.signal.aborted || [...this.#timers.keys()].forEach((job) => this.attempt(job));
    runAll();
    setTimeout(runAll, 1000);
  }

  /** Shows a short confirmation, which stays visible after navigation. */
  toast(message) {
    clearTimeout(state.toast?.timer);
    const hide = () => {
      state.toast = null;
      draw();
    };
    state.toast = { message, timer: setTimeout(hide, TOAST_MS) };
    draw();
  }

  /** Runs a job once and records its error if it fails. */
  async attempt(job) {
    try {
      await job();
      this.#failures.delete(job);
      this.#lastSuccess.set(job, Date.now());
    } catch (error) {
      if (error.name === "AbortError" || this.signal.aborted) return;
      if (error instanceof ApiError && error.status === 401) requireLogin();
      else if (!(error instanceof ApiError)) console.error(error);
      const since = this.#lastSuccess.get(job) ?? null;
      this.#failures.set(job, { errorMessage: error.message, isDenied: error.status === 403, since });
    }
    this.update();
  }

  /** Navigates to another page. */
  go(url) {
    go(url);
  }

  /** Stores parameters in the URL, so that the view can be shared. With `replace`, adds no history entry. */
  setQuery(parameters, { replace = false } = {}) {
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(parameters)) if (value) query.set(name, value);
    const url = query.size ? `${location.pathname}?${query}` : location.pathname;
    if (url !== location.pathname + location.search) history[replace ? "replaceState" : "pushState"](null, "", url);
    this.query = query;
  }

  dispose() {
    this.#abortController.abort();
    this.#timers.forEach((timer) => clearTimeout(timer));
  }
}

function draw() {
  if (isRenderScheduled) return;
  isRenderScheduled = true;
  requestAnimationFrame(() => {
    isRenderScheduled = false;
    morph(app, h("div", { id: "app" }, state.login && !page.isPinned ? loginPage() : frame()));
    for (const dialog of app.querySelectorAll("dialog:not([open])")) dialog.showModal();
  });
}

function frame() {
  const current = page.parts[0] ?? "";
  const link = (section) => h("a", { href: `/${section.path}`, "aria-current": section.path === current ? "page" : null, title: `${section.title} (g, then ${section.key})` },
    icon(section.icon), section.title);
  const toggleMenu = () => {
    state.isMenuOpen = !state.isMenuOpen;
    draw();
  };
  return [
    h("a.skip", { href: "#main" }, "Skip to content"),
    h("header", { class: state.isMenuOpen ? "side open" : "side" },
      h("a.brand", { href: "/" }, h("img", { src: "/assets/icon.svg", alt: "", width: 26, height: 26 }), "Thalweg"),
      clusterSwitcher(),
      button("Menu", { class: "menu", icon: "Menu", iconOnly: true, "aria-expanded": String(state.isMenuOpen), onclick: toggleMenu }),
      h("nav", { "aria-label": "Pages" }, availableSections().map(link)),
      accountMenu()),
    // The dialog has a fixed place, because a dialog that is moved stops being modal.
    h("main", { id: "main", tabindex: -1 }, notice(), h("div.dialogs", null, page.dialog?.()), page.view()),
    h("div.toasts", { role: "status" }, state.toast && callout("good", state.toast.message)),
    state.help && help(),
  ];
}

/** Renders the list of clusters, if the console has several. Switching keeps the section, but not the topic or group. */
function clusterSwitcher() {
  const onchange = ({ target }) => {
    const name = target.value;
    // The browser may restore this document when the user goes back.
    target.value = CLUSTER_NAME;
    switchCluster(name, encodeURIComponent(page.parts[0] ?? ""));
  };
  const options = state.clusters.map((name) => [name, name]);
  return CLUSTER_NAME && h("div.cluster-switcher", { "data-key": `clusters ${options.length}` }, field("Cluster", select(options, { value: CLUSTER_NAME, onchange })));
}

/** Lists all sections until the session has loaded, so that the links usually do not move under the pointer. */
const availableSections = () => SECTIONS.filter((section) => !section.isAvailable || !state.session || section.isAvailable(state.session));

/** Renders a warning when the displayed data is stale. */
function notice() {
  return h("div.notice", { role: "status" },
    page.errorMessage && callout("warn", page.since ? `Last updated at ${time(page.since, false)}: ` : "", page.errorMessage));
}

const THEMES = {
  undefined: { label: "Theme: system", icon: "Monitor", next: "light" },
  light: { label: "Theme: light", icon: "Sun", next: "dark" },
  dark: { label: "Theme: dark", icon: "Moon", next: undefined },
};

function accountMenu() {
  const { session } = state;
  const theme = THEMES[document.documentElement.dataset.theme] ?? THEMES.undefined;
  const changeTheme = () => {
    setTheme(theme.next);
    draw();
  };
  const isAnonymous = session?.user === ANONYMOUS;
  const action = (label, iconName, onclick) => button(label, { kind: "ghost", icon: iconName, iconOnly: true, onclick });
  return h("div.account", null,
    session?.read_only && badge("read-only", null, "The console rejects all changes to this cluster"),
    session && h("p.user", { title: session.user }, icon("User"), h("span", null, isAnonymous ? "Anonymous" : session.user.replace(/^User:/, ""))),
    h("div.actions", null,
      action(theme.label, theme.icon, changeTheme),
      action("Keyboard shortcuts", "Keyboard", () => showHelp(true)),
      session?.can_log_in && (isAnonymous ? action("Log in", "LogIn", () => showLogin(null)) : action("Log out", "LogOut", logOut)),
      session && h("span.version", null, `v${session.version}`)));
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
      state.session = null;
      await start();
    } catch (error) {
      showLogin(error.message);
    }
  };
  const head = [
    h("h1", null, h("img", { src: "/assets/icon.svg", alt: "", width: 28, height: 28 }), "Thalweg"),
    h("p.muted", null, "Log in with your Kafka credentials. Your ACLs determine what you can see and do."),
    clusterSwitcher(),
    state.loginMethods.provider && h("a.button.primary", { href: buildUrl("/api/login", { then: location.pathname + location.search }) }, "Log in with SSO"),
  ];
  if (!state.loginMethods.password) return h("main.login", { id: "main" }, h("div.form", null, head, state.login.errorMessage && callout("bad", state.login.errorMessage)));
  return h("main.login", { id: "main" },
    h("form", { onsubmit: submit }, head,
      field("Username", h("input", { name: "user", autocomplete: "username", required: true, autofocus: true })),
      field("Password", h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
      state.login.errorMessage && callout("bad", state.login.errorMessage),
      button("Log in", { kind: "primary", type: "submit" })));
}

async function showLogin(errorMessage) {
  state.loginMethods ??= await get("/api/logins").catch(() => ({ password: true }));
  state.login = { errorMessage };
  draw();
}

/** Shows the login form after a request was rejected for lack of a session. */
function requireLogin() {
  const hadSession = state.session && state.session.user !== ANONYMOUS;
  if (!state.login) showLogin(hadSession ? SESSION_ENDED : null);
}

async function logOut() {
  await remove("/api/session");
  state.session = null;
  otherTabs.postMessage(null);
  await start();
}

/** Follows a login or logout in another tab, after which this tab's requests are those of another user. */
function followOtherTab({ data: user }) {
  if (user && user === state.session?.user && !state.login) return;

  if (user) Object.assign(state, { session: null, login: null });
  if (page.isPinned) loadSession();
  else start();
}

const SHORTCUTS = [
  ["/", "Focus the search or filter field"],
  ["j, k", "Next row, previous row"],
  ["Enter", "Open the selected row"],
  ["Escape", "Close the dialog or panel"],
  ["?", "Show keyboard shortcuts"],
];

function help() {
  return h("dialog", { "aria-labelledby": "keys", onclose: () => showHelp(false) },
    h("h2", { id: "keys" }, "Keyboard shortcuts"),
    h("dl.keys", null, [...SHORTCUTS, ...availableSections().map(({ key, title }) => [`g, then ${key}`, `Go to ${title}`])].map(([key, description]) => h("div", null, h("dt", null, h("kbd", null, key)), h("dd", null, description)))),
    h("form", { method: "dialog" }, h("div.buttons", null, button("Close", { type: "submit" }))));
}

function showHelp(isVisible) {
  state.help = isVisible;
  draw();
}

async function open() {
  page?.dispose();
  const parts = pathSegments(currentPath());
  const section = SECTIONS.find(({ path }) => path === (parts[0] ?? ""));
  const load = (parts.length > 1 && section?.detail) || section?.list || (async () => notFound);
  const opened = new Page(parts, new URLSearchParams(location.search));
  page = opened;
  state.isMenuOpen = false;
  draw();
  await opened.attempt(async () => {
    const createPage = await load().catch(() => {
      throw new ApiError(0, "cannot load this page from the console server; check that it is running, and reload");
    });
    if (page !== opened) return;
    const { title, view } = createPage(opened);
    opened.view = view;
    document.title = [title, CLUSTER_NAME, "Thalweg"].filter(Boolean).join(" · ");
  });
}

/** Splits a path into decoded segments. A path that cannot be decoded matches no page. */
function pathSegments(pathname) {
  try {
    return pathname.split("/").filter(Boolean).map(decodeSegment);
  } catch {
    return [pathname];
  }
}

function notFound() {
  return { title: "Not found", view: () => [h("h1", null, "Page not found"), emptyState({ icon: "Search", title: "This address does not belong to any page", action: button("Go to Overview", { href: "/" }) })] };
}

function go(url) {
  history.pushState(null, "", withPrefix(url));
  open();
  scrollTo(0, 0);
  // Move the focus so that a screen reader starts reading the new page.
  document.getElementById("main")?.focus({ preventScroll: true });
}

/** Renders the page immediately, then loads the session. */
async function start() {
  open();
  await loadSession();
}

async function loadSession() {
  try {
    state.session = await get("/api/session");
    otherTabs.postMessage(state.session.user);
    draw();
  } catch (error) {
    if (error.status === 401) return requireLogin();
    // The page displays the error itself. Retry later.
    setTimeout(() => state.session || start(), 3000);
  }
}

async function loadClusters() {
  try {
    state.clusters = (await get("/api/clusters")).clusters;
    draw();
  } catch {
    // The page reports an unreachable console itself.
    setTimeout(loadClusters, 3000);
  }
}

document.addEventListener("click", (event) => {
  const link = event.target.closest?.("a[href^='/']");
  const isPage = link && !link.hasAttribute("download") && !link.getAttribute("href").startsWith(`${CLUSTER_PREFIX}/api/`);
  if (!isPage || event.defaultPrevented || event.button || event.metaKey || event.ctrlKey || event.shiftKey) return;
  event.preventDefault();
  go(link.getAttribute("href"));
});

let isPrefixPending = false;
document.addEventListener("keydown", (event) => {
  if (event.metaKey || event.ctrlKey || event.altKey || state.login) return;
  // The event path includes the editors inside shadow roots.
  if (event.composedPath().some((node) => node.matches?.("input, textarea, select, [contenteditable]"))) return;
  const hadPrefix = isPrefixPending;
  isPrefixPending = event.key === "g" && !hadPrefix;
  const section = hadPrefix && availableSections().find(({ key }) => key === event.key);
  if (section) return go(`/${section.path}`);
  if (event.key === "Escape" && !document.querySelector("dialog[open]")) document.querySelector("aside.record .card-header button")?.click();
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
otherTabs.addEventListener("message", followOtherTab);
// Charts are drawn on a canvas, so they do not follow the system theme by themselves.
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
document.addEventListener("visibilitychange", () => document.hidden || page?.update());
try {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {
  // Local storage is unavailable; use the system theme.
}
start();
if (CLUSTER_NAME) loadClusters();
