// Tests the topic page and the cluster page on three nodes. `secured` is the console of another node, which has users.

import { execFileSync } from "node:child_process";
import { DEADLINE, allowFailedRequests, check, click, ensure, page, run, waitForText } from "./browser.mjs";

const [binary, bootstrap, target, base, readOnly, secured] = process.argv.slice(2);
const isThalweg = target === "thalweg";
const HOUR_MS = 3_600_000;

const thalweg = (args, input) => execFileSync(binary, [...args.split(" "), "-b", bootstrap], { input, encoding: "utf8", stdio: "pipe" });
const describe = (topic) => JSON.parse(thalweg(`topic describe ${topic} -o json`));
const inDialog = (text) => waitForText(text, "dialog");
const fill = (label, value) => page.locator("dialog").getByLabel(label, { exact: true }).fill(value);
const choose = (name, label) => page.locator("dialog").getByRole("combobox", { name }).selectOption({ label });

async function api(url, { method = "GET", body, user } = {}) {
  const headers = { "X-Thalweg-Console": "1", ...(user && { Authorization: `Basic ${btoa(user)}` }) };
  const response = await fetch(url, { method, headers, body: JSON.stringify(body) });
  return { httpStatus: response.status, ...(await response.json()) };
}

async function until(description, condition) {
  const deadline = Date.now() + DEADLINE;
  while (!(await condition())) {
    ensure(Date.now() < deadline, `timed out waiting until ${description}`);
    await new Promise((resolve) => setTimeout(resolve, 300));
  }
}

async function confirm(action) {
  await click(action);
  await page.locator("dialog").waitFor({ state: "detached" });
}

/** Clicks a button of the page, and waits for the dialog that it opens. */
async function open(name) {
  await click(name);
  await page.locator("dialog[open]").waitFor();
}

function produce(topic, records, record) {
  thalweg(`produce ${topic} -i json`, Array.from({ length: records }, (_, index) => JSON.stringify(record(index))).join("\n"));
}

function createData() {
  thalweg("topic create orders --partitions 1 --replication-factor 3");
  produce("orders", 1000, (index) => ({ key: `customer-${index % 100}`, value: "x".repeat(100), timestamp: Date.now() - (index < 600 ? 48 * HOUR_MS : 0) }));
  thalweg("group reset-offsets billing --topic orders --to-offset 250 --execute");
  thalweg("group reset-offsets shipping --topic orders --to-offset 900 --execute");
  thalweg("topic create clicks --partitions 6 --replication-factor 2");
  produce("clicks", 600, (index) => ({ key: `user-${index}`, value: "x".repeat(1000) }));
  thalweg("topic create videos --partitions 1 --replication-factor 1 -c segment.bytes=1048576");
  produce("videos", 1000, () => ({ value: "x".repeat(10_000) }));
}

async function topicSettings() {
  await page.goto(`${base}/topics/orders/consumers`);
  await waitForText("billing");
  await check("topic-consumers");
  await page.getByRole("link", { name: "Configuration" }).click();
  await open("Edit retention");
  await choose("Cleanup policy", "Compact: keep the latest record of each key");
  await click("Review");
  await inDialog("deletes about 900 of 1,000 records");
  await click("Back");
  await choose("Cleanup policy", "Delete old records");
  await choose("Unit of retention size", "bytes");
  await fill("Retention size", String(Math.round(describe("orders").partitions[0].bytes / 5)));
  await click("Review");
  await inDialog("About 800 of 1,000 records");
  await click("Back");
  await choose("Unit of retention size", "Unlimited");
  await choose("Unit of retention time", "hours");
  await fill("Retention time", "24");
  await check("the retention editor");
  await click("Review");
  await inDialog(/About 600 of 1,000 records \(.* KB\) will be deleted/);
  const behind = await page.getByRole("region", { name: "Affected consumer groups" }).innerText();
  ensure(/billing\s+Empty\s+350/.test(behind) && !behind.includes("shipping"), `unexpected groups: ${behind}`);
  await check("the effect of a retention");
  await confirm("Save");
  await until("the retention is set", () => JSON.stringify(describe("orders").configs) === `{"retention.ms":"${24 * HOUR_MS}"}`);
  await page.getByRole("button", { name: "Reset retention.ms" }).waitFor();
  await check("topic-settings");

  await open("Edit retention.ms");
  await fill("Value", "3d");
  await click("Review");
  await inDialog("259200000");
  await click("Cancel");

  await open("Reset retention.ms");
  await inDialog("(7 d)");
  await confirm("Reset");
  await page.getByRole("searchbox").fill("compression.type");
  await open("Edit compression.type");
  await choose("Value", "zstd");
  await click("Review");
  await inDialog("Old value");
  await confirm("Save");
  await until("only the compression is set", () => JSON.stringify(describe("orders").configs) === '{"compression.type":"zstd"}');
}

async function brokerConfigs() {
  const maxBytes = async (broker) => (await api(`${base}/api/cluster/configs/${broker}`)).configs.find(({ name }) => name === "message.max.bytes").value;
  const edit = async (value) => {
    await open("Edit message.max.bytes");
    await fill("Value", value);
    await click("Review");
    await inDialog("Old value");
  };
  await page.goto(`${base}/cluster/configs?filter=min.insync.replicas`);
  await page.getByRole("button", { name: "Edit min.insync.replicas" }).waitFor();
  const resets = await page.getByRole("button", { name: "Reset min.insync.replicas" }).count();
  ensure(resets === 0, "a reset that brokers refuse is offered");
  await page.goto(`${base}/cluster/configs?filter=max.bytes`);
  await edit("2000000");
  await inDialog("1048588");
  await confirm("Save");
  await until("broker 3 has the cluster-wide value", async () => (await maxBytes(3)) === "2000000");
  await page.goto(`${base}/cluster/configs?broker=2&filter=max.bytes`);
  await edit("3000000");
  await confirm("Save");
  await until("only broker 2 has its own value", async () => (await maxBytes(2)) === "3000000" && (await maxBytes(1)) === "2000000");
  await page.getByRole("button", { name: "Reset message.max.bytes" }).waitFor();
  await page.locator('tr[data-key="socket.request.max.bytes"]').getByText("static").waitFor();
  await check("cluster-configs");
  await open("Reset message.max.bytes");
  await inDialog("2000000");
  await confirm("Reset");
  await until("broker 2 has the cluster-wide value again", async () => (await maxBytes(2)) === "2000000");
}

async function partitionsAndDeletion() {
  if (isThalweg) thalweg("config set --broker default thalweg.topic.policy.max.partitions=10");
  allowFailedRequests();
  await page.goto(`${base}/topics/orders/partitions`);
  await open("Add partitions");
  if (isThalweg) {
    await fill("New partition count", "11");
    await click("Review");
    await inDialog("violates the topic policy");
  }
  await fill("New partition count", "4");
  await click("Review");
  await inDialog("About 75% of keys will move");
  ensure(describe("orders").partitions.length === 1, "the review has added partitions");
  await confirm("Add partitions");
  await page.getByRole("button", { name: "Move partition 3" }).waitFor();
  await check("topic-partitions");
  await open("Delete topic");
  await inDialog("1,000");
  await inDialog("shipping");
  await check("the deletion of a topic");
  await fill("Type orders to confirm", "orders");
  await confirm("Delete");
  await until("the topic is deleted", () => !thalweg("topic list").includes("orders"));
}

async function moveVideos(from, to) {
  await page.goto(`${base}/topics/videos/partitions`);
  await open("Move partition 0");
  await page.getByRole("checkbox", { name: `Broker ${from}` }).uncheck();
  await page.getByRole("checkbox", { name: `Broker ${to}` }).check();
  await choose("Preferred leader", `Broker ${to}`);
  await fill("Throttle (MB/s)", "0.01");
  await click("Review");
  await inDialog(/Copies 1 replica \(10(\.\d)? MB\)/);
  await confirm("Move replicas");
}

async function manualMoves() {
  const [from] = describe("videos").partitions[0].replicas;
  const to = (from % 3) + 1;
  const isUnmoved = () => describe("videos").partitions[0].replicas.join() === String(from);
  await moveVideos(from, to);
  await waitForText("videos-0");
  await page.reload();
  await waitForText("0 of 1 partition reassigned");
  await page.getByRole("row", { name: /videos-0.* of 10(\.\d)? MB/ }).waitFor();
  await check("cluster-reassignments");
  await open("Stop");
  await inDialog("Completed ones stay");
  await confirm("Stop plan");
  await waitForText("Stopped");
  await until("the move is canceled", isUnmoved);
  ensure(!Object.keys(describe("videos").configs).some((name) => name.includes("throttled")), "the throttle remains");

  const rates = "leader.replication.throttled.rate=10000 follower.replication.throttled.rate=10000";
  for (const broker of [from, to]) thalweg(`config set --broker ${broker} ${rates}`);
  thalweg("config set --topic videos leader.replication.throttled.replicas=* follower.replication.throttled.replicas=*");
  thalweg(`cluster move videos --to ${to} --execute`);
  await page.reload();
  await open("Cancel videos-0");
  await inDialog(`stays on broker ${from}`);
  await confirm("Cancel reassignment");
  await waitForText("No reassignments in progress");
  await until("the other client's move is canceled", isUnmoved);
  for (const broker of [from, to]) thalweg(`config set --broker ${broker} --unset leader.replication.throttled.rate --unset follower.replication.throttled.rate`);
}

/** Tests that a stopped plan keeps the preferred leader, and that deleted topics do not fail a plan with a queue. */
async function interruptedPlans() {
  thalweg("topic create logs spare --partitions 1 --replication-factor 2 -c segment.bytes=1048576");
  produce("logs", 1000, () => ({ value: "x".repeat(10_000) }));
  const replicas = (topic) => describe(topic).partitions[0].replicas;
  const execution = async () => (await api(`${base}/api/cluster/moves`)).execution;
  const awaitEnd = () => until("the plan has ended", async () => (await execution()).state !== "running");
  const moveOffLeader = async (topic) => {
    const [leader, follower] = replicas(topic);
    const other = [1, 2, 3].find((id) => id !== leader && id !== follower);
    const body = { moves: [{ topic, partition: 0, to: [follower, other] }], throttle: 10_000 };
    const response = await api(`${base}/api/cluster/moves`, { method: "POST", body });
    ensure(response.moved === 1, `the move of ${topic} is rejected: ${response.error}`);
    await until("logs is being moved", () => replicas("logs").length === 3);
  };

  const before = replicas("logs").join();
  await moveOffLeader("logs");
  await api(`${base}/api/cluster/execution`, { method: "DELETE", body: {} });
  await awaitEnd();
  await until("the replicas have their previous order", () => replicas("logs").join() === before);

  await moveOffLeader("logs");
  await moveOffLeader("spare");
  thalweg("topic delete spare logs --yes");
  await awaitEnd();
  const { state, status, progress } = await execution();
  ensure(state === "completed" && progress.done === 2, `the plan is ${state} with ${progress.done} done: ${status}`);
}

async function plans() {
  const onBroker3 = () => describe("clicks").partitions.filter(({ replicas }) => replicas.includes(3)).length;
  const execute = async (name) => {
    await open(name);
    await click("Review");
    await inDialog("Preferred leaders");
    await check(`the plan of ${name}`);
    await confirm("Execute plan");
    await waitForText("Completed");
  };
  await page.goto(`${base}/cluster`);
  await waitForText("3 of 3");
  await check("cluster");
  await execute("Drain broker 3");
  await until("broker 3 is drained", () => onBroker3() === 0);
  const isCordoned = () => String(thalweg("config get --broker 3")).includes("cordoned.log.dirs");
  ensure(isCordoned(), "the drained broker is not cordoned");
  thalweg("config set --broker 3 --unset cordoned.log.dirs");
  await until("broker 3 is no longer cordoned", () => !isCordoned());
  await page.goto(`${base}/cluster`);
  await execute("Balance");
  await until("broker 3 has replicas again", () => onBroker3() > 0);

  await page.route("**/api/cluster/plan", (route) => route.fulfill({ json: { moves: [], brokers: [] } }), { times: 1 });
  await open("Balance");
  await click("Review");
  await inDialog("No reassignments are needed.");
  ensure(!(await page.locator("dialog [data-key=submit]").count()), "an empty plan can be executed");
  await confirm("Cancel");

  const [leader, follower] = describe("clicks").partitions[0].replicas;
  thalweg(`cluster move clicks -p 0 --to ${follower},${leader} --execute`);
  await page.reload();
  await open("Elect preferred leaders");
  await inDialog("No data is copied");
  await confirm("Elect leaders");
  await until("the preferred replica leads", () => describe("clicks").partitions[0].leader === follower);

  if (!isThalweg) return waitForText("Apache Kafka has no automatic balancer");
  for (const [action, isEnabled] of [["Enable", true], ["Disable", false]]) {
    await open(action);
    await inDialog("dead brokers");
    await confirm(action);
    await until(`the balancer is ${action}d`, async () => (await api(`${base}/api/cluster/moves`)).balancer.is_enabled === isEnabled);
  }
}

async function tieredStorage() {
  await page.goto(`${base}/topics/videos/tiers`);
  if (!isThalweg) return waitForText("This cluster has no tiered storage");
  await open("Enable tiered storage");
  await choose("Unit of local retention size", "MB");
  await fill("Local retention size", "2");
  await click("Review");
  await inDialog("No records are lost");
  await confirm("Enable");
  const tiers = async () => (await api(`${base}/api/topics/videos/tiers`)).partitions?.[0];
  await until("old segments are only remote", async () => (await tiers())?.local_bytes < 3.1e6);
  const { local_start: localStart, remote_bytes: remoteBytes, upload_lag: lag } = await tiers();
  ensure(localStart > 600 && remoteBytes > 6e6 && lag > 0 && lag < 400, `unexpected tiers: ${JSON.stringify(await tiers())}`);
  await page.reload();
  await waitForText(`${localStart} to 999`);
  await check("topic-tiers");
  await open("Disable");
  await click("Review");
  await inDialog("remote.log.copy.disable");
  await confirm("Disable");
  await open("Resume uploads");
  await click("Review");
  await inDialog("No records are lost");
  await confirm("Save");
  await page.getByRole("button", { name: "Edit local retention" }).waitFor();
  await open("Disable");
  await choose("Remote data", "Delete it");
  await click("Review");
  await inDialog(`About ${localStart} of 1,000 records`);
  await confirm("Disable");
  await until("the topic starts at its first local record", () => describe("videos").partitions[0].start === localStart);
}

async function readOnlyMode() {
  for (const [path, text] of [["topics/clicks/settings", "retention.ms"], ["topics/clicks/partitions", /^Broker \d/], ["cluster", "Online"], ["cluster/reassignments", "Automatic balancing"]]) {
    await page.goto(`${readOnly}/${path}`);
    await waitForText(text);
    await waitForText("read-only", "header");
    ensure(!(await page.locator("main button.button").count()), `${path} offers an action in read-only mode`);
  }
  const { httpStatus } = await api(`${readOnly}/api/cluster/configs/default`, { method: "POST", body: { "message.max.bytes": "1" } });
  ensure(httpStatus === 403, `a read-only console returned ${httpStatus}`);
}

async function permissions() {
  const send = (user, method, path, body) => api(`${secured}/api/${path}`, { method, body, user });
  const [admin, alice] = ["admin:a:dmin", "alice:ali"];
  await send(admin, "POST", "topics", { name: "payments", partitions: 1 });
  const changes = [
    ["POST", "topics/payments/configs", { "retention.ms": "7654321" }],
    ["POST", "topics/payments/partitions", { count: 2 }],
    ["POST", "cluster/configs/default", { "message.max.bytes": "1234567" }],
  ];
  const reads = ["topics/payments/effect?all=true", "topics/payments/tiers", "cluster/configs/1", "cluster/moves"].map((path) => ["GET", path]);
  for (const request of [...changes, ...reads, ["DELETE", "topics/payments"]]) {
    const { httpStatus } = await send(alice, ...request);
    ensure(httpStatus === 403, `${request[1]} returned ${httpStatus} to a user without ACLs`);
  }
  for (const request of changes) ensure((await send(admin, ...request)).httpStatus === 200, `${request[1]} failed`);
  for (const text of ["7654321", "CreatePartitions", "1234567"]) {
    await until(`the audit log has ${text}`, async () => JSON.stringify(await send(admin, "GET", `access/audit?text=${text}`)).includes("User:admin"));
  }
  const { configs } = await send(admin, "GET", "cluster/configs/1");
  ensure(configs.some((config) => config.is_secret) && !JSON.stringify(configs).includes("a:dmin"), "a secret is visible");
  ensure((await send(admin, "GET", "topics/payments/tiers")).is_available === false, "a node without a store offers tiered storage");

  const acl = { type: "TOPIC", name: "payments", pattern: "LITERAL", principal: "User:alice", host: "*", operation: "READ", permission: "ALLOW" };
  await send(admin, "POST", "access/acls", { add: [acl] });
  await until("alice can see the topic", async () => (await send(alice, "GET", "topics/payments")).httpStatus === 200);
  const topic = await send(alice, "GET", "topics/payments");
  ensure(topic.configs.error_message && topic.partitions[0].bytes === null, `a reader sees configs or sizes: ${JSON.stringify(topic)}`);
}

async function offlineBroker() {
  console.log("kill broker 3");
  allowFailedRequests();
  const isFenced = ({ brokers }) => brokers?.[2].is_online === false;
  await until("broker 3 is fenced", async () => isFenced(await api(`${base}/api/cluster`)));
  await page.goto(`${base}/cluster`);
  await waitForText("2 of 3");
  await waitForText("Suggested action");
  await check("the cluster with an offline broker");
  await page.goto(`${base}/topics/clicks/partitions`);
  await waitForText("3 (out of sync)");
  await waitForText("under-replicated");
  await check("a topic with an offline replica");
}

await run(
  createData, topicSettings, brokerConfigs, partitionsAndDeletion, manualMoves, interruptedPlans, plans, tieredStorage,
  readOnlyMode, permissions, offlineBroker);
