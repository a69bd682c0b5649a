// What the console costs: node figures.mjs THALWEG [PART..] prints a table. Parts: page, memory, list, search, beside, many.
//
// THALWEG is an optimised build of the program. Everything runs on this machine, in a folder that is removed again; time
// is judged only where nothing else is at work. docs/bench/console.md says how it is called.

import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "playwright-core";

const [program, ...wanted] = process.argv.slice(2);
const TOPICS = 10_000;
const GROUPS = 1_000;
const RECORDS = Number(process.env.RECORDS ?? 20_000_000);
const SECONDS = Number(process.env.SECONDS ?? 60);
const TICK_MS = 10;
/** How often each p99 is taken. Single ones differ by a factor of 5 on a shared host. */
const TURNS = 21;

const folder = mkdtempSync(join(tmpdir(), "thalweg-console-"));
const rows = [];
const figure = (what, measured, allowed) => {
  rows.push([what, measured, allowed]);
  console.error(`${what}: ${measured} (${allowed})`);
};
const median = (numbers) => [...numbers].sort((a, b) => a - b)[Math.floor(numbers.length / 2)];
const rest = (ms) => new Promise((done) => setTimeout(done, ms));

/** A port that was free a moment ago. */
const free = () => new Promise((done) => {
  const server = createServer().listen(0, "127.0.0.1", () => {
    const { port } = server.address();
    server.close(() => done(port));
  });
});

/** A node with a console. `ready` is when it said that it serves. */
async function start(name, wantedPort) {
  const [port, web] = [await free(), wantedPort ?? await free()];
  const child = spawn(program, ["server", "--data", join(folder, name), "--listen", `127.0.0.1:${port}`, "--console", `127.0.0.1:${web}`], { stdio: ["ignore", "pipe", "ignore"] });
  const ready = await new Promise((done, failed) => {
    child.stdout.on("data", (text) => String(text).includes("ready") && done(performance.now()));
    child.on("exit", (code) => failed(new Error(`the node ended with ${code}`)));
  });
  const stop = () => new Promise((done) => {
    child.removeAllListeners("exit").on("exit", done);
    child.kill("SIGTERM");
  });
  return { pid: child.pid, address: `127.0.0.1:${port}`, base: `http://127.0.0.1:${web}`, ready, stop };
}

const thalweg = (node, ...args) => execFileSync(program, [...args, "-b", node.address], { maxBuffer: 1 << 28, stdio: ["ignore", "pipe", "ignore"] }).toString();
const post = async (node, path, body) => {
  const response = await fetch(`${node.base}${path}`, { method: "POST", headers: { "x-thalweg-console": "1" }, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
};
/** Milliseconds of processor time that a process, or its threads of a name, have had. */
function cpu({ pid }, thread) {
  if (!thread) {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
    return (Number(stat[11]) + Number(stat[12])) * TICK_MS;
  }
  const threads = readdirSync(`/proc/${pid}/task`).map((id) => `/proc/${pid}/task/${id}`);
  const own = threads.filter((path) => readFileSync(`${path}/comm`, "utf8").trim() === thread);
  return own.reduce((sum, path) => sum + Number(readFileSync(`${path}/schedstat`, "utf8").split(" ")[0]) / 1e6, 0);
}
/** Megabytes of a line of the process's status, such as `VmRSS`. */
const megabytes = ({ pid }, line) => (Number(new RegExp(`${line}:\\s+(\\d+)`).exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]) * 1024 / 1e6).toFixed(1);
const core = (ms, seconds) => `${(ms / seconds / 10).toFixed(2)} % of a core`;

async function painted(page) {
  await page.waitForFunction(() => performance.getEntriesByName("first-contentful-paint").length);
  return page.evaluate(() => performance.getEntriesByName("first-contentful-paint")[0].startTime);
}

/**
 * Lets a tab show an empty page at a port, as if a node had served it before. The console's opener policy makes the
 * browser start a process for a tab that comes from elsewhere, which takes longer than the page does.
 */
async function visit(page, port) {
  const server = createHttpServer((_, response) => response.writeHead(200, { "content-type": "text/html", "cross-origin-opener-policy": "same-origin" }).end("<!doctype html>."));
  await new Promise((done) => server.listen(port, "127.0.0.1", done));
  await page.goto(`http://127.0.0.1:${port}/before`, { waitUntil: "commit" });
  await rest(500);
  const shown = await painted(page);
  server.closeAllConnections();
  await new Promise((done) => server.close(done));
  return shown;
}

/** A new node's first page in a new tab. With `hasProcess` the tab has the process that it needs by then. */
async function firstPaint(browser, name, hasProcess) {
  const [page, web] = [await browser.newPage(), await free()];
  await page.addInitScript(() => new MutationObserver(() => (window.filledAt ||= document.querySelector(".figure") && performance.now())).observe(document, { childList: true, subtree: true }));
  await rest(500);
  const empty = hasProcess ? await visit(page, web) : undefined;
  const node = await start(name, web);
  await page.goto(node.base, { waitUntil: "commit" });
  // Questions to the page would take the cores from it.
  await rest(500);
  const shown = await painted(page);
  const filled = await (await page.waitForFunction(() => window.filledAt)).jsonValue();
  const since = await page.evaluate(() => performance.timeOrigin) + shown - (performance.timeOrigin + node.ready);
  const bytes = await page.evaluate(() => performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0));
  await page.close();
  await node.stop();
  return { empty, shown, since, filled, bytes };
}

async function firstPage(browser) {
  const [warm, cold] = [[], []];
  for (let round = 0; round < 7; round += 1) {
    warm.push(await firstPaint(browser, `warm-${round}`, true));
    cold.push(await firstPaint(browser, `cold-${round}`, false));
  }
  const ms = (all, name) => `${median(all.map((one) => one[name])).toFixed(0)} ms`;
  figure("first paint of a new node's page, from the node's word that it serves on", ms(warm, "since"), "100 ms");
  figure("the overview with its figures, from its address on", ms(warm, "filled"), "");
  figure("first paint in a tab for which the browser has to start a process", ms(cold, "since"), "");
  figure("the same of an empty page from a bare server", ms(warm, "empty"), "");
  figure("the page with everything, as it is sent", `${(cold[0].bytes / 1024).toFixed(0)} KB`, "150 KB");
}

async function memory(browser) {
  const node = await start("memory");
  thalweg(node, "topic", "create", "rides", "--partitions", "4");
  thalweg(node, "bench", "produce", "rides", "-n", "10000");
  const page = await browser.newPage();
  for (const path of ["", "topics", "topics/rides", "groups", "cluster", "access"]) {
    await page.goto(`${node.base}/${path}`);
    await page.locator("h1").waitFor();
    await rest(1000);
  }
  figure("a node with its console, after a look at each page: resident", `${megabytes(node, "VmRSS")} MB, of which ${megabytes(node, "RssFile")} are pages of the program`, "25 MB");
  await page.close();
  await node.stop();
}

/** Bytes a second that a search reads, as it says itself in its last line. */
async function search(node, query) {
  const text = await (await fetch(`${node.base}/api/topics/load/records?${new URLSearchParams(query)}`)).text();
  const { end } = JSON.parse(text.trim().split("\n").at(-1));
  if (!end || end.offsets !== end.of) throw new Error(`a search ended early: ${text.slice(-300)}`);
  return end.bytes / end.ms / 1e6;
}

async function fill(node) {
  thalweg(node, "topic", "create", "load", "--partitions", "4");
  thalweg(node, "bench", "produce", "load", "-n", String(RECORDS), "--size", "100");
}

async function searches() {
  const node = await start("search");
  await fill(node);
  const consume = () => {
    const began = performance.now();
    execFileSync("sh", ["-c", `"${program}" consume load -b ${node.address} > /dev/null 2>&1`]);
    return performance.now() - began;
  };
  const queries = { text: { text: "no record has this" }, key: { key: "nobody" }, "an expression": { where: "value contains 'no record' or size > 100000" } };
  const found = Object.fromEntries(Object.keys(queries).map((name) => [name, []]));
  const consumed = [];
  for (let round = 0; round < 3; round += 1) {
    consumed.push(consume());
    for (const [name, query] of Object.entries(queries)) found[name].push(await search(node, query));
  }
  // Both read the same batches: the search says how many bytes they have.
  const text = await (await fetch(`${node.base}/api/topics/load/records?text=nothing+at+all`)).text();
  const { bytes } = JSON.parse(text.trim().split("\n").at(-1)).end;
  const rate = bytes / median(consumed) / 1e6;
  for (const [name, rates] of Object.entries(found)) {
    figure(`search for ${name} in ${(bytes / 1e9).toFixed(1)} GB, of what \`thalweg consume\` reads`, `${(median(rates) / rate).toFixed(2)} (${median(rates).toFixed(2)} and ${rate.toFixed(2)} GB/s)`, "at least 0.7");
  }
  await node.stop();
}

/** The p99 of a producer that sends 4,000 records a second for a second, in milliseconds. */
async function p99(node, options) {
  const child = spawn(program, ["bench", "produce", "other", "-n", "4000", "--rate", "4000", "--size", "100", ...options, "--output", "json", "-b", node.address]);
  let text = "";
  child.stdout.on("data", (piece) => (text += piece));
  await new Promise((done) => child.on("close", done));
  return JSON.parse(text).latency_ms["99%"];
}

/** Runs `measure` while one search follows the other. */
async function whileSearching(node, measure) {
  let isOver = false;
  const searching = (async () => {
    while (!isOver) await search(node, { text: "no record has this" });
  })();
  const measured = await measure();
  isOver = true;
  await searching;
  return measured;
}

/** Runs `measure` beside a process of the lowest priority that only counts: the least that any work can disturb. */
async function whileCounting(measure) {
  const child = spawn("nice", ["-n", "19", "sh", "-c", "while :; do :; done"]);
  const measured = await measure();
  await new Promise((done) => child.on("exit", done).kill());
  return measured;
}

/** Producers alone, beside a search, and beside an empty loop, in turns. */
async function beside() {
  const node = await start("beside");
  await fill(node);
  thalweg(node, "topic", "create", "other");
  const producers = { "with its defaults": [], "that never lingers": ["--linger", "0"] };
  for (const [name, options] of Object.entries(producers)) {
    const measure = () => p99(node, options);
    await measure();
    const [alone, searching, counting] = [[], [], []];
    for (let round = 0; round < TURNS; round += 1) {
      alone.push(await measure());
      searching.push(await whileSearching(node, measure));
      counting.push(await whileCounting(measure));
    }
    const ratio = (all) => `${(median(all) / median(alone)).toFixed(2)} (${median(all).toFixed(2)} and ${median(alone).toFixed(2)} ms)`;
    figure(`p99 of a producer ${name} beside a search, of that alone`, ratio(searching), "at most 1.2");
    figure("the same beside an empty loop of the lowest priority", ratio(counting), "");
  }
  await node.stop();
}

async function withTopics(name) {
  const node = await start(name);
  const names = Array.from({ length: TOPICS - 10 }, (_, at) => `orders-${at}`);
  for (let at = 0; at < names.length; at += 1000) thalweg(node, "topic", "create", ...names.slice(at, at + 1000), "--partitions", "1");
  return node;
}

async function topicList(browser) {
  const node = await withTopics("list");
  const page = await browser.newPage();
  const times = [];
  for (let round = 0; round < 7; round += 1) {
    await page.goto(node.base);
    await page.locator(".figure").first().waitFor();
    await rest(500);
    times.push(await page.evaluate(() => new Promise((done) => {
      const began = performance.now();
      const look = () => document.querySelector("main tbody tr[data-key]") && requestAnimationFrame(() => (seen.disconnect(), done(performance.now() - began)));
      const seen = new MutationObserver(look);
      seen.observe(document.body, { childList: true, subtree: true });
      document.querySelector("nav a[href='/topics']").click();
    })));
  }
  figure("the list of 10,000 topics, from the click to its rows", `${median(times).toFixed(0)} ms`, "200 ms");
  await page.close();
  await node.stop();
}

async function many(browser) {
  const node = await withTopics("many");
  const read = Array.from({ length: 10 }, (_, at) => `read-${at}`);
  thalweg(node, "topic", "create", ...read, "--partitions", "10");
  for (const topic of read) thalweg(node, "bench", "produce", topic, "-n", "2000", "--size", "100");
  const offsets = (to) => read.flatMap((topic) => Array.from({ length: 10 }, (_, partition) => ({ topic, partition, to })));
  for (let group = 0; group < GROUPS; group += 1) await post(node, `/api/groups/group-${group}/offsets`, { offsets: offsets(group % 2 ? 0 : 100) });
  // The first minute reads what there is of a history, and the first sample of each group is no ordinary one.
  await rest(70_000);
  const before = [cpu(node), cpu(node, "lag")];
  await rest(2 * SECONDS * 1000);
  const [all, lag] = [cpu(node) - before[0], cpu(node, "lag") - before[1]];
  figure("counting the lag of 1,000 groups in 100 partitions each, with their history", core(lag, 2 * SECONDS), "1 %");
  for (const [path, name] of [["", "overview"], ["topics", "topics"], ["groups", "groups"]]) {
    const page = await browser.newPage();
    await page.goto(`${node.base}/${path}`);
    await rest(5000);
    const begun = cpu(node);
    await rest(SECONDS * 1000);
    figure(`an open page beside them and 10,000 topics: ${name}`, core(Math.max(0, cpu(node) - begun - all / 2), SECONDS), "1 %");
    await page.close();
  }
  await node.stop();
}

const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-sandbox"] });
const parts = { page: firstPage, memory, list: topicList, search: searches, beside, many };
try {
  for (const [name, part] of Object.entries(parts)) if (!wanted.length || wanted.includes(name)) await part(browser);
} finally {
  await browser.close();
  rmSync(folder, { recursive: true, force: true });
}
console.log(["| what | measured | allowed |", "|---|---|---|", ...rows.map((row) => `| ${row.join(" | ")} |`)].join("\n"));
