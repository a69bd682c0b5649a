// The frame around all pages: where one is, who one is, and whether what is shown is of now.

import { Refused, address, get, post, remove } from "./ask.js";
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

const PLACES = [
  ["", "Overview", "o"],
  ["topics", "Topics", "t"],
  ["groups", "Groups", "g"],
  ["sql", "SQL", "s"],
  ["cluster", "Cluster", "c"],
  ["access", "Access", "a"],
];
const PAGES = { "": overview, topics, groups, sql, cluster, access };
const PAGES_OF_ONE = { topics: topic, groups: group };

/** A job rests so many times as long as it has worked. A page may have two jobs. */
const SHARE = 200;
const REST_MAX_MS = 30_000;

const app = document.getElementById("app");
const state = { session: null, ways: null, login: null, help: false };
let page = null;
let isDue = false;

/** What a page has: its address, jobs that repeat while it is looked at, and a way to say that it has changed. */
class Page {
  #ended = new AbortController();
  #timers = new Set();
  /** Jobs that fail now, each with the reason and the time at which it last did not. */
  #troubles = new Map();
  #done = new Map();

  constructor(parts, query) {
    this.parts = parts;
    this.query = query;
  }

  /** Until it is known who the user is, nothing is offered that he may not do. */
  get session() {
    return state.session ?? { read_only: true };
  }

  get signal() {
    return this.#ended.signal;
  }

  get trouble() {
    return this.#troubles.values().next().value?.why ?? null;
  }

  get since() {
    return this.#troubles.values().next().value?.since ?? null;
  }

  update() {
    if (page === this) draw();
  }

  /**
   * Does a job now and again and again; a tab that nobody looks at rests. So does one whose answers take long: a page
   * that is open asks for a hundredth of a core at most.
   */
  every(millis, job) {
    const round = async () => {
      if (this.signal.aborted) return;
      const began = performance.now();
      if (!document.hidden) await this.attempt(job);
      const rest = Math.min(REST_MAX_MS, SHARE * (performance.now() - began));
      if (!this.signal.aborted) this.#timers.add(setTimeout(round, Math.max(millis, rest)));
    };
    // The page is still being made.
    queueMicrotask(round);
  }

  /** Does a job, and keeps the reason when it fails. */
  async attempt(job) {
    try {
      await job();
      this.#troubles.delete(job);
      this.#done.set(job, Date.now());
    } catch (error) {
      if (error.name === "AbortError" || this.signal.aborted) return;
      if (error instanceof Refused && error.status === 401) state.login ?? askLogin(null);
      else if (!(error instanceof Refused)) console.error(error);
      this.#troubles.set(job, { why: error.message, since: this.#done.get(job) ?? null });
    }
    this.update();
  }

  /** To another page. */
  go(where) {
    go(where);
  }

  /** Puts parameters into the address, which a colleague can be sent. */
  remember(parameters) {
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(parameters)) if (value) query.set(name, value);
    const where = query.size ? `${location.pathname}?${query}` : location.pathname;
    if (where !== location.pathname + location.search) history.pushState(null, "", where);
    this.query = query;
  }

  end() {
    this.#ended.abort();
    this.#timers.forEach(clearTimeout);
  }
}

function draw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    morph(app, h("div", { id: "app" }, state.login ? loginPage() : frame()));
    for (const dialog of app.querySelectorAll("dialog:not([open])")) dialog.showModal();
  });
}

function frame() {
  const here = page.parts[0] ?? "";
  const link = ([name, title, key]) => h("a", { href: `/${name}`, "aria-current": name === here ? "page" : null, title: `${title} (g, then ${key})` }, title);
  return [
    h("a.skip", { href: "#main" }, "To the page"),
    h("header.side", null,
      h("a.brand", { href: "/" }, h("img", { src: "/assets/icon.svg", alt: "", width: 22, height: 22 }), "Thalweg"),
      h("nav", { "aria-label": "Pages" }, PLACES.filter(([name]) => name !== "sql" || state.session?.has_sql).map(link)),
      who()),
    h("main", { id: "main", tabindex: -1 }, notice(), page.view()),
    state.help && help(),
  ];
}

/** Says when what is shown is not of now. */
function notice() {
  return h("div.notice", { role: "status" }, page.trouble && h("p", null,
    page.since ? `Nothing is new since ${time(page.since, false)}: ` : "", page.trouble));
}

function who() {
  const { session } = state;
  const theme = document.documentElement.dataset.theme;
  const next = { undefined: "light", light: "dark", dark: undefined }[theme];
  const change = () => {
    setTheme(next);
    draw();
  };
  return h("div.who", null,
    session?.read_only && h("span.tag", { title: "The one who started the console has said so" }, "read-only"),
    session && h("span.user", { title: session.user }, session.user.replace(/^User:/, "")),
    session?.can_log_in && h("button.quiet", { type: "button", onclick: session.user === "User:ANONYMOUS" ? () => askLogin(null) : logOut }, session.user === "User:ANONYMOUS" ? "Log in" : "Log out"),
    h("button.quiet", { type: "button", onclick: change, title: "Colours" }, { undefined: "Colours: system", light: "Colours: light", dark: "Colours: dark" }[theme]),
    h("button.quiet.keys", { type: "button", onclick: () => showHelp(true) }, "Keys: ?"));
}

function setTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
  try {
    localStorage.setItem("theme", theme ?? "");
  } catch {
    // A browser that keeps nothing keeps the choice for this page alone.
  }
}

function loginPage() {
  const send = async (event) => {
    event.preventDefault();
    const fields = new FormData(event.target);
    try {
      await post("/api/session", { user: fields.get("user"), password: fields.get("password") });
      state.login = null;
      await start();
    } catch (error) {
      askLogin(error.message);
    }
  };
  const head = [
    h("h1", null, h("img", { src: "/assets/icon.svg", alt: "", width: 28, height: 28 }), "Thalweg"),
    h("p.quiet", null, "Log in as to the cluster: you see and do here what you may there."),
    state.ways.provider && h("a.button.primary", { href: address("/api/login", { then: location.pathname + location.search }) }, "Log in with your organisation"),
  ];
  if (!state.ways.password) return h("main.login", { id: "main" }, h("div.form", null, head, h("p.bad", { role: "alert" }, state.login.why)));
  return h("main.login", { id: "main" },
    h("form", { onsubmit: send }, head,
      h("label", null, "User", h("input", { name: "user", autocomplete: "username", required: true, autofocus: true })),
      h("label", null, "Password", h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
      h("p.bad", { role: "alert" }, state.login.why),
      h("button.primary", null, "Log in")));
}

async function askLogin(why) {
  state.ways ??= await get("/api/logins").catch(() => ({ password: true }));
  state.login = { why };
  draw();
}

async function logOut() {
  await remove("/api/session");
  await start();
}

const KEYS = [
  ["/", "to the search or filter of the page"],
  ["g, then o t g s c a", "to Overview, Topics, Groups, SQL, Cluster, Access"],
  ["j, k", "to the next and the previous row"],
  ["Enter", "opens the row"],
  ["Escape", "closes what is open"],
  ["?", "shows these keys"],
];

function help() {
  return h("dialog", { "aria-labelledby": "keys", onclose: () => showHelp(false) },
    h("h2", { id: "keys" }, "Keys"),
    h("dl.keys", null, KEYS.map(([key, what]) => h("div", null, h("dt", null, h("kbd", null, key)), h("dd", null, what)))),
    h("form", { method: "dialog" }, h("button", null, "Close")));
}

function showHelp(is) {
  state.help = is;
  draw();
}

function open() {
  page?.end();
  const parts = partsOf(location.pathname);
  const [place = "", ...rest] = parts;
  const make = (rest.length && PAGES_OF_ONE[place]) || PAGES[place] || missing;
  page = new Page(parts, new URLSearchParams(location.search));
  const made = make(page);
  page.view = made.view;
  document.title = `${made.title} · Thalweg`;
  draw();
}

/** The parts of an address; none of a page when one cannot be read. */
function partsOf(pathname) {
  try {
    return pathname.split("/").filter(Boolean).map(decodeURIComponent);
  } catch {
    return [pathname];
  }
}

function missing() {
  return { title: "Not found", view: () => [h("h1", null, "There is no such page"), h("p", null, h("a", { href: "/" }, "To the overview"))] };
}

function go(where) {
  history.pushState(null, "", where);
  open();
  scrollTo(0, 0);
  // A screen reader begins to read the new page.
  document.getElementById("main")?.focus({ preventScroll: true });
}

/** The page is drawn at once; who its user is comes with the first answers. */
async function start() {
  open();
  try {
    state.session = await get("/api/session");
    draw();
  } catch (error) {
    if (error.status === 401) return state.login ?? askLogin(null);
    // The page itself says what is wrong, and tries again.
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

let isGoing = false;
document.addEventListener("keydown", (event) => {
  if (event.metaKey || event.ctrlKey || event.altKey || state.login) return;
  if (event.target.matches("input, textarea, select")) return;
  const isNext = isGoing;
  isGoing = event.key === "g" && !isNext;
  const place = isNext && PLACES.find(([, , key]) => key === event.key);
  if (place) return go(`/${place[0]}`);
  if (event.key === "Escape" && !document.querySelector("dialog[open]")) document.querySelector("aside.record .head button")?.click();
  if (event.key === "?") showHelp(true);
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector("main input[type=search], main input")?.focus();
  }
  if (event.key === "j" || event.key === "k") step(event.key === "j" ? 1 : -1);
});

/** To another row of the table: its first link or button takes the focus. */
function step(by) {
  const rows = [...document.querySelectorAll("main tbody tr[data-key]")];
  const at = rows.findIndex((row) => row.contains(document.activeElement));
  const next = rows[at < 0 ? 0 : at + by]?.querySelector("a, button");
  next?.focus();
  next?.scrollIntoView({ block: "nearest" });
}

addEventListener("popstate", open);
document.addEventListener("visibilitychange", () => document.hidden || page?.update());
try {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {
  // Nothing was kept.
}
start();
