// Console benchmarks: node figures.mjs THALWEG [PART..] prints a table. Parts: page, memory, list, search, beside, many.
//
// THALWEG is the packaged executable. Everything runs locally in a temporary directory. Timings are meaningful
// only on an otherwise idle machine. See docs/bench/console.md for usage.

import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "playwright-core";

const [binary, ...selectedParts] = process.argv.slice(2);
const TOPICS = 10_000;
const GROUPS = 1_000;
const RECORDS = Number(process.env.RECORDS ?? 20_000_000);
const SECONDS = Number(process.env.SECONDS ?? 60);
/** Number of page loads per median. */
const ROUNDS = Number(process.env.ROUNDS ?? 9);
const TICK_MS = 10;
/** Number of samples per p99. Individual samples vary by a factor of 5 on a shared host. */
const SAMPLES = 21;

const directory = mkdtempSync(join(tmpdir(), "thalweg-console-"));
const rows = [];
const children = [];
const report = (metric, measured, limit) => {
  rows.push([metric, measured, limit]);
  console.error(`${metric}: ${measured} (${limit})`);
};
const median = (numbers) => [...numbers].sort((a, b) => a - b)[Math.floor(numbers.length / 2)];
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** Returns a port that was free a moment ago. */
const freePort = () => new Promise((done) => {
  const server = createServer().listen(0, "127.0.0.1", () => {
    const { port } = server.address();
    server.close(() => done(port));
  });
});

/** Starts a node with a console. `ready` is the time at which the node reported that it was ready. */
async function start(name, requestedPort) {
  const [port, web] = [await freePort(), requestedPort ?? await freePort()];
  const child = spawn(binary, ["server", "--data", join(directory, name), "--listen", `127.0.0.1:${port}`, "--console", `127.0.0.1:${web}`], { stdio: ["ignore", "pipe", "ignore"] });
  children.push(child);
  const ready = await new Promise((done, failed) => {
    child.stdout.on("data", (text) => String(text).includes("ready") && done(performance.now()));
    child.on("exit", (code) => failed(new Error(`the node exited with code ${code}`)));
  });
  const stop = () => new Promise((done) => {
    child.removeAllListeners("exit").on("exit", done);
    child.kill("SIGTERM");
  });
  return { pid: child.pid, address: `127.0.0.1:${port}`, base: `http://127.0.0.1:${web}`, ready, stop };
}

const thalweg = (node, ...args) => execFileSync(binary, [...args, "-b", node.address], { maxBuffer: 1 << 28, stdio: ["ignore", "pipe", "ignore"] }).toString();
const post = async (node, path, body) => {
  const response = await fetch(`${node.base}${path}`, { method: "POST", headers: { "x-thalweg-console": "1" }, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
};

const threadDirectories = (pid) => readdirSync(`/proc/${pid}/task`).map((id) => `/proc/${pid}/task/${id}`);
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/** Returns the process IDs of a node and its children, one of which runs the console. */
function processIds({ pid }) {
  const lists = threadDirectories(pid).map((path) => readFileSync(`${path}/children`, "utf8"));
  const children = lists.join(" ").split(" ").filter(Boolean);

  return [pid, ...children];
}

/** Returns the CPU time in milliseconds of a node and its children. */
function cpu(node) {
  const ticks = processIds(node).map((pid) => {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
    return Number(stat[11]) + Number(stat[12]);
  });

  return sum(ticks) * TICK_MS;
}

/** Returns the CPU time in milliseconds of a node's threads with the given name. */
function threadCpu({ pid }, name) {
  const matching = threadDirectories(pid).filter((path) => readFileSync(`${path}/comm`, "utf8").trim() === name);
  const nanoseconds = matching.map((path) => Number(readFileSync(`${path}/schedstat`, "utf8").split(" ")[0]));

  return sum(nanoseconds) / 1e6;
}

/** Returns the total of a status field, such as `VmRSS`, for a node and its children, in megabytes. */
function megabytes(node, field) {
  const pattern = new RegExp(`${field}:\\s+(\\d+)`);
  const kibibytes = processIds(node).map((pid) => Number(pattern.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]));

  return (sum(kibibytes) * 1024 / 1e6).toFixed(1);
}

const core = (ms, seconds) => `${(ms / seconds / 10).toFixed(2)} % of a core`;

async function painted(page) {
  await page.waitForFunction(() => performance.getEntriesByName("first-contentful-paint").length);
  return page.evaluate(() => performance.getEntriesByName("first-contentful-paint")[0].startTime);
}

/**
 * Loads an empty page from the port, as if a node had served it earlier. Because of the console's opener policy, the
 * browser starts a new process for a tab that comes from another origin, which takes longer than loading the page.
 */
async function visit(page, port) {
  const server = createHttpServer((_, response) => response.writeHead(200, { "content-type": "text/html", "cross-origin-opener-policy": "same-origin" }).end("<!doctype html>."));
  await new Promise((done) => server.listen(port, "127.0.0.1", done));
  await page.goto(`http://127.0.0.1:${port}/before`, { waitUntil: "commit" });
  await sleep(500);
  const paintedAt = await painted(page);
  server.closeAllConnections();
  await new Promise((done) => server.close(done));
  return paintedAt;
}

/** Measures a new node's first page load in a new tab. With `hasProcess`, the tab's renderer process is already running. */
async function firstPaint(browser, name, hasProcess) {
  const [page, web] = [await browser.newPage(), await freePort()];
  await page.addInitScript(() => new MutationObserver(() => (window.filledAt ||= document.querySelector(".stat") && performance.now())).observe(document, { childList: true, subtree: true }));
  await sleep(500);
  const empty = hasProcess ? await visit(page, web) : undefined;
  const node = await start(name, web);
  await page.goto(node.base, { waitUntil: "commit" });
  // Polling the page now would compete with it for CPU.
  await sleep(500);
  const paintedAt = await painted(page);
  const filled = await (await page.waitForFunction(() => window.filledAt)).jsonValue();
  const since = await page.evaluate(() => performance.timeOrigin) + paintedAt - (performance.timeOrigin + node.ready);
  const bytes = await page.evaluate(() => performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0));
  await page.close();
  await node.stop();
  return { empty, paintedAt, since, filled, bytes };
}

async function firstPage(browser) {
  const [warm, cold] = [[], []];
  for (let round = 0; round < 7; round += 1) {
    warm.push(await firstPaint(browser, `warm-${round}`, true));
    cold.push(await firstPaint(browser, `cold-${round}`, false));
  }
  const ms = (all, name) => `${median(all.map((item) => item[name])).toFixed(0)} ms`;
  report("time from node ready to first paint", ms(warm, "since"), "100 ms");
  report("time from navigation to the rendered overview", ms(warm, "filled"), "");
  report("time to first paint when the browser must start a renderer process", ms(cold, "since"), "");
  report("time to first paint of an empty page from a minimal server", ms(warm, "empty"), "");
  report("transfer size of the page with all assets", `${(cold[0].bytes / 1024).toFixed(0)} KB`, "150 KB");
}

async function memory(browser) {
  const node = await start("memory");
  thalweg(node, "topic", "create", "rides", "--partitions", "4");
  thalweg(node, "bench", "produce", "rides", "-n", "10000");
  const page = await browser.newPage();
  for (const path of ["", "topics", "topics/rides", "groups", "cluster", "access"]) {
    await page.goto(`${node.base}/${path}`);
    await page.locator("h1").waitFor();
    await sleep(1000);
  }
  report("resident memory of a node with its console, after visiting each page", `${megabytes(node, "VmRSS")} MB, of which ${megabytes(node, "RssFile")} MB are mapped from the binary`, "25 MB");
  await page.close();
  await node.stop();
}

/** Runs a search and returns its throughput in GB/s, as reported in the last line of the response. */
async function search(node, query) {
  const text = await (await fetch(`${node.base}/api/topics/load/records?${new URLSearchParams(query)}`)).text();
  const { end } = JSON.parse(text.trim().split("\n").at(-1));
  if (!end || end.offsets !== end.total_offsets) throw new Error(`a search ended early: ${text.slice(-300)}`);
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
    const startedAt = performance.now();
    execFileSync("sh", ["-c", `"${binary}" consume load -b ${node.address} > /dev/null 2>&1`]);
    return performance.now() - startedAt;
  };
  const queries = { text: { text: "no record has this" }, key: { key: "nobody" }, "an expression": { where: "value contains 'no record' or size > 100000" } };
  const throughputs = Object.fromEntries(Object.keys(queries).map((name) => [name, []]));
  const consumed = [];
  for (let round = 0; round < 3; round += 1) {
    consumed.push(consume());
    for (const [name, query] of Object.entries(queries)) throughputs[name].push(await search(node, query));
  }
  // The consumer and the search read the same batches, so use the byte count that the search reports.
  const text = await (await fetch(`${node.base}/api/topics/load/records?text=nothing+at+all`)).text();
  const { bytes } = JSON.parse(text.trim().split("\n").at(-1)).end;
  const rate = bytes / median(consumed) / 1e6;
  for (const [name, rates] of Object.entries(throughputs)) {
    report(`search throughput for ${name} in ${(bytes / 1e9).toFixed(1)} GB, relative to \`thalweg consume\``, `${(median(rates) / rate).toFixed(2)} (${median(rates).toFixed(2)} and ${rate.toFixed(2)} GB/s)`, "at least 0.7");
  }
  await node.stop();
}

/** Returns the p99 latency in milliseconds of a producer that sends 4,000 records per second for one second. */
async function p99(node, options) {
  const child = spawn(binary, ["bench", "produce", "other", "-n", "4000", "--rate", "4000", "--size", "100", ...options, "--output", "json", "-b", node.address]);
  let text = "";
  child.stdout.on("data", (chunk) => (text += chunk));
  await new Promise((done) => child.on("close", done));
  return JSON.parse(text).latency_ms["99%"];
}

/** Runs `measure` while searches run back to back. */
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

/** Runs `measure` alongside a lowest-priority busy loop, as a baseline for the interference of any background work. */
async function withBusyLoop(measure) {
  const child = spawn("nice", ["-n", "19", "sh", "-c", "while :; do :; done"]);
  const measured = await measure();
  await new Promise((done) => child.on("exit", done).kill());
  return measured;
}

/** Measures producer latency in rotation: with no other load, during a search, and with a busy loop. */
async function producerLatency() {
  const node = await start("beside");
  await fill(node);
  thalweg(node, "topic", "create", "other");
  const producers = { "with default settings": [], "with linger 0": ["--linger", "0"] };
  for (const [name, options] of Object.entries(producers)) {
    const measure = () => p99(node, options);
    await measure();
    const [baseline, searching, busyLoop] = [[], [], []];
    for (let round = 0; round < SAMPLES; round += 1) {
      baseline.push(await measure());
      searching.push(await whileSearching(node, measure));
      busyLoop.push(await withBusyLoop(measure));
    }
    const ratio = (all) => `${(median(all) / median(baseline)).toFixed(2)} (${median(all).toFixed(2)} and ${median(baseline).toFixed(2)} ms)`;
    report(`p99 of a producer ${name} during a search, relative to no load`, ratio(searching), "at most 1.2");
    report("p99 with a lowest-priority busy loop, relative to no load", ratio(busyLoop), "");
  }
  await node.stop();
}

async function withTopics(name, topics = TOPICS) {
  const node = await start(name);
  const names = Array.from({ length: topics - 10 }, (_, index) => `orders-${index}`);
  for (let index = 0; index < names.length; index += 1000) thalweg(node, "topic", "create", ...names.slice(index, index + 1000), "--partitions", "1");
  return node;
}

/** Starts a node with `topics` topics and `groups` groups. Ten topics have records, and each group lags in one of them. */
async function listCluster(topics, groups) {
  const node = await withTopics(`list-${topics}`, topics);
  const read = Array.from({ length: 10 }, (_, index) => `read-${index}`);
  thalweg(node, "topic", "create", ...read, "--partitions", "1");
  for (const topic of read) thalweg(node, "bench", "produce", topic, "-n", "1000", "--size", "100");
  for (let group = 0; group < groups; group += 1) {
    await post(node, `/api/groups/group-${group}/offsets`, { offsets: [{ topic: read[group % 10], partition: 0, to: group }] });
  }
  return node;
}

/** Waits until the coordinator has measured the lag of every group, which it does once a minute. */
async function awaitLagSamples(node) {
  for (let attempt = 0; attempt < 60; attempt += 1) {
    const { groups } = await (await fetch(`${node.base}/api/groups`)).json();
    if (groups.every((group) => group.lag?.at_ms)) return;
    await sleep(5000);
  }
  throw new Error("the node has not measured the lag of all groups");
}

/** Returns the milliseconds from navigation to the frame in which a list has 50 rows, which arrive with their values. */
async function listLoad(page, url) {
  await page.goto(url, { waitUntil: "commit" });
  const ms = await page.evaluate(() => window.listLoaded);
  // Leave the page, and let the node finish the requests that the page has started.
  await page.goto(new URL("/assets/icon.svg", url).href);
  await fetch(new URL("/api/topic-list", url));
  return ms;
}

/** Compares the load times of the lists in a small and a large cluster, alternating between the two. */
async function lists(browser) {
  const nodes = [await listCluster(100, 100), await listCluster(TOPICS, GROUPS)];
  for (const node of nodes) await awaitLagSamples(node);
  const pages = [await browser.newPage(), await browser.newPage()];
  for (const page of pages) {
    await page.addInitScript(() => (window.listLoaded = new Promise((done) => {
      const check = () => document.querySelectorAll("main tbody tr").length === 50 && requestAnimationFrame(() => done(performance.now()));
      new MutationObserver(check).observe(document, { childList: true, subtree: true });
    })));
  }
  // Any change by the user, such as this commit, discards the user's snapshots.
  const discardSnapshots = (node) => post(node, "/api/groups/group-0/offsets", { offsets: [{ topic: "read-0", partition: 0, to: 0 }] });
  const cases = [["topics", true], ["topics?sort=size", true], ["groups", true], ["topics", false], ["groups", false]];
  for (const [path, hasSnapshot] of cases) {
    const times = [[], []];
    // The first round fills the browser's cache, and is not counted.
    for (let round = 0; round <= ROUNDS; round += 1) {
      for (const [index, node] of nodes.entries()) {
        if (!hasSnapshot) await discardSnapshots(node);
        await sleep(1000);
        const ms = await listLoad(pages[index], `${node.base}/${path}`);
        if (round) times[index].push(ms);
      }
    }
    const [small, large] = times.map(median);
    const metric = `load time of /${path} ${hasSnapshot ? "with" : "without"} a snapshot, 10,000 topics and 1,000 groups relative to 100 of each`;
    report(metric, `${(large / small).toFixed(2)} (${large.toFixed(0)} and ${small.toFixed(0)} ms)`, "at most 2");
  }
  for (const page of pages) await page.close();
  for (const node of nodes) await node.stop();
}

async function many(browser) {
  const node = await withTopics("many");
  const read = Array.from({ length: 10 }, (_, index) => `read-${index}`);
  thalweg(node, "topic", "create", ...read, "--partitions", "10");
  for (const topic of read) thalweg(node, "bench", "produce", topic, "-n", "2000", "--size", "100");
  const offsets = (to) => read.flatMap((topic) => Array.from({ length: 10 }, (_, partition) => ({ topic, partition, to })));
  for (let group = 0; group < GROUPS; group += 1) await post(node, `/api/groups/group-${group}/offsets`, { offsets: offsets(group % 2 ? 0 : 100) });
  // Skip the first minute, in which the node loads the lag history and takes each group's atypical first sample.
  await sleep(70_000);
  const before = [cpu(node), threadCpu(node, "lag")];
  await sleep(2 * SECONDS * 1000);
  const [all, lag] = [cpu(node) - before[0], threadCpu(node, "lag") - before[1]];
  report("CPU for tracking lag and lag history of 1,000 groups with 100 partitions each", core(lag, 2 * SECONDS), "1 %");
  for (const [path, name] of [["", "overview"], ["topics", "topics"], ["groups", "groups"]]) {
    const page = await browser.newPage();
    await page.goto(`${node.base}/${path}`);
    await sleep(5000);
    const cpuBefore = cpu(node);
    await sleep(SECONDS * 1000);
    report(`CPU for an open page with 1,000 groups and 10,000 topics: ${name}`, core(Math.max(0, cpu(node) - cpuBefore - all / 2), SECONDS), "1 %");
    await page.close();
  }
  await node.stop();
}

const browser = await chromium.launch({ executablePath: "/usr/bin/chromium-headless-shell", args: ["--no-sandbox"] });
const parts = { page: firstPage, memory, list: lists, search: searches, beside: producerLatency, many };
try {
  for (const [name, part] of Object.entries(parts)) if (!selectedParts.length || selectedParts.includes(name)) await part(browser);
} finally {
  await browser.close();
  children.forEach((child) => child.kill("SIGKILL"));
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
}
console.log(["| metric | measured | limit |", "|---|---|---|", ...rows.map((row) => `| ${row.join(" | ")} |`)].join("\n"));
