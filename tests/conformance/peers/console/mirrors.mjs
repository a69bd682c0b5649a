// Tests the Mirrors page and a mirrored topic's page: node mirrors.mjs BINARY SOURCE SASL_SOURCE SECRETS_FILE DESTINATION URL

import { spawnSync } from "node:child_process";
import { DEADLINE, allowFailedRequests, check, click, context, ensure, page, run, waitForText } from "./browser.mjs";

const [binary, source, saslSource, secrets, destination, base] = process.argv.slice(2);
const MIRROR_API = `${base}/api/mirrors/legacy`;

function thalweg(bootstrap, command, { input, status = 0 } = {}) {
  const result = spawnSync(binary, [...command.split(" "), "-b", bootstrap], { input, timeout: DEADLINE, encoding: "utf8" });
  ensure(result.status === status, `thalweg ${command} exited with ${result.status}: ${result.stdout}${result.stderr}`);
  return result.stdout;
}

const describeMirror = async () => (await context.request.get(MIRROR_API)).json();
const follow = (name) => page.locator("main").getByRole("link", { name, exact: true }).first().click();
const buttonNamed = (name) => page.getByRole("button", { name, exact: true });
const waitForFigure = (label, value) => page.locator(".stat", { has: page.getByText(label, { exact: true }) }).locator("strong").getByText(value, { exact: true }).waitFor();
const ensureIncludes = (text, part) => ensure(text.includes(part), `no "${part}" in: ${text}`);

async function ensureRow(key, pattern) {
  const text = (await page.locator(`tr[data-key="${key}"]`).innerText()).replace(/\s+/g, " ").trim();
  ensure(pattern.test(text), `the row "${text}" does not match ${pattern}`);
}

async function ensureNoButtons(...names) {
  for (const name of names) ensure(!(await buttonNamed(name).count()), `the page offers ${name}`);
}

/** Polls the API, which notices a change sooner than a page does. */
async function waitForProgress(isReached) {
  const deadline = Date.now() + DEADLINE;
  for (;;) {
    const { progress } = await describeMirror();
    if (progress && isReached(progress)) return;
    ensure(Date.now() < deadline, `the mirror has not reached ${isReached}: ${JSON.stringify(progress)}`);
  }
}

async function noMirrors() {
  allowFailedRequests();
  await page.goto(`${base}/mirrors/legacy`);
  await waitForText("This mirror does not exist");
  await follow("Mirrors");
  await waitForText("thalweg mirror create NAME");
  await check("mirrors-empty");
}

async function lag() {
  thalweg(source, "topic create clicks orders payments --partitions 2");
  thalweg(source, "produce payments --transaction -p 0", { input: "paid\n" });
  const login = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", `sasl.jaas.config=\${file:${secrets}:login}`];
  const settings = ["sync.interval.ms=100", "topic.properties.exclude=segment.ms", ...login];
  thalweg(destination, `mirror create legacy --source ${saslSource} --set ${settings.join(" --set ")}`);
  await waitForProgress((progress) => progress.has_transactions && progress.recovery_point_time && progress.time_lag_ms === 0 && !progress.problems.length);
  thalweg(destination, "cluster health");
  thalweg(destination, "mirror pause legacy");
  await waitForProgress(({ topics }) => topics.every(({ partitions }) => partitions.every(({ state }) => state === "paused")));
  thalweg(source, "produce orders -p 1", { input: "order\n".repeat(1234) });
  await waitForProgress((progress) => progress.lag === 1234);

  await page.goto(`${base}/mirrors`);
  await ensureRow("legacy", new RegExp(`^legacy Paused ${saslSource} 3 1,234 [<1-9]`));
  await check("mirrors");
  await follow("legacy");
  await waitForFigure("Lag", "1,234");
  await waitForFigure("Recovery point", /ago$/);
  await ensureRow("orders", /^orders Paused 2 1,234 [<1-9]/);
  await waitForText("thalweg mirror resume legacy");
  await waitForText("hidden", ".details");
  ensure((await describeMirror()).settings["sasl.jaas.config"] === null, "the API returns a secret");
  await follow("orders");
  await ensureRow("1", /^1 Paused 1,234 0 1,234 [<1-9]/);
  await check("mirror-partitions");
  thalweg(destination, "mirror resume legacy");
}

async function readOnlyTopic() {
  ensureIncludes(thalweg(destination, "topic describe payments"), "read-only: mirror legacy");
  await page.goto(`${base}/topics/payments?open=0:0`);
  await waitForText("This topic is read-only");
  await waitForText("paid", "aside");
  await buttonNamed("Delete topic").waitFor();
  await ensureNoButtons("Produce record", "Edit and produce", "Add partitions");
  await check("mirrored topic");
  await follow("Configuration");
  await buttonNamed("Edit min.insync.replicas").waitFor();
  await buttonNamed("Edit segment.ms").waitFor();
  await ensureNoButtons("Edit retention", "Edit retention.ms");
  await follow("legacy");
  await waitForText("Partitions of payments");
}

async function readOnlySchemas() {
  thalweg(source, "schema register names-value - -t avro", { input: '"string"' });
  await waitForProgress(({ topics }) => topics.find(({ name }) => name === "_schemas")?.partitions[0].mirrored_end_offset > 0);
  await page.goto(`${base}/schemas`);
  await waitForText("Mirror legacy copies these schemas");
  await ensureNoButtons("Global compatibility");
  const request = { headers: { "X-Thalweg-Console": "1" }, data: { schema: '"int"' } };
  const response = await context.request.post(`${base}/api/schemas/subjects/counts-value/versions`, request);
  ensureIncludes(`${response.status()} ${(await response.json()).error}`, "422 the registry is read-only");
}

async function failedPartitions() {
  thalweg(source, "topic delete clicks --yes");
  thalweg(source, "topic create clicks --partitions 2");
  await waitForProgress((progress) => progress.failed_partitions === 2 && progress.problems.some((text) => text.includes("created again")));
  ensureIncludes(thalweg(destination, "cluster health", { status: 1 }), "mirror legacy has 2 failed partitions");
  await page.goto(base);
  await follow("mirror legacy");
  await waitForText("clicks-0, clicks-1: the topic was deleted and created again");
  await ensureRow("clicks", /^clicks Failed/);
  await check("mirror");
}

/** Replaces the API's responses, because a single node always has a coordinator, and 10,000 partitions are slow to create. */
async function simulatedResponses() {
  const real = await describeMirror();
  const open = async (path, json) => {
    await page.route(`${base}/api${path}`, (route) => route.fulfill({ json }));
    await page.goto(base + path);
  };
  await open("/mirrors", { mirrors: [{ ...real, progress: null }] });
  await ensureRow("legacy", /Progress unknown .* – – –$/);
  await open("/mirrors/legacy", { ...real, progress: null });
  await waitForText("The mirror coordinator is unavailable");
  await check("mirror without a coordinator");

  const failed = real.progress.topics.find(({ name }) => name === "clicks");
  const topics = Array.from({ length: 5000 }, (_, index) => ({
    ...failed,
    name: `topic-${index}`,
    partitions: failed.partitions.map((one) => ({ ...one, last_incident: `incident ${index}` })),
  }));
  await open("/mirrors/legacy", { ...real, progress: { ...real.progress, topics } });
  await waitForText("topic-1-0 and 9,997 more");
  await click("Show more");
  await waitForText("Run thalweg mirror describe to see 4,5");
  ensure((await page.locator("main tr, main li").count()) < 600, "the page renders every topic or message");
  await page.getByRole("searchbox").fill("topic-4999");
  await ensureRow("topic-4999", /Failed/);
  await page.unrouteAll({ behavior: "wait" });
}

async function failover() {
  console.log("stop the source");
  await waitForProgress(({ problems }) => problems[0]?.startsWith("cannot read the source"));
  await page.goto(`${base}/mirrors/legacy`);
  await waitForText("Cannot read the source");
  thalweg(destination, "mirror failover legacy --yes");
  thalweg(destination, "cluster health");
  ensure(JSON.parse(thalweg(destination, "topic describe payments -o json")).mirror === null, "the topic still has a mirror");
  await page.reload();
  await waitForText("thalweg mirror delete legacy");
  await check("mirror after a failover");
  await page.goto(`${base}/topics/payments`);
  await buttonNamed("Add partitions").waitFor();
  await buttonNamed("Produce record").waitFor();
}

async function withoutPermission() {
  allowFailedRequests();
  thalweg(destination, "acl deny ANONYMOUS describe --whole-cluster");
  await page.goto(`${base}/mirrors`);
  await waitForText("You are not allowed to view mirrors");
}

await run(noMirrors, lag, readOnlyTopic, readOnlySchemas, failedPartitions, simulatedResponses, failover, withoutPermission);
