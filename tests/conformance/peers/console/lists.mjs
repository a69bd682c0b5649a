// Tests the lists of topics and groups, and the lineage graph without SQL. See scenarios/console/lists.rs.

import { execFileSync, spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { DEADLINE, allowFailedRequests, check, click, context, ensure, eventually, page, run, waitForText } from "./browser.mjs";

const [binary, directory, broker, base, readOnly, securedBroker, secured] = process.argv.slice(2);
const cli = (line, input, connection = ["-b", broker]) => execFileSync(binary, [...line.split(" "), ...connection], { input, timeout: DEADLINE }).toString();
const records = (number) => '{"item":"tea","price":4.5}\n'.repeat(number);
const series = (prefix, length) => Array.from({ length }, (_, index) => `${prefix}-${String(index).padStart(3, "0")}`);
const row = (name) => page.locator(`tr[data-key="${name}"]`);
const node = (key) => page.locator(`.lineage-node[data-key="${key}"]`);
const waitForCell = (name, text) => row(name).getByRole("cell", { name: text, exact: true }).waitFor();

/** Waits until the first elements that match the selector have these keys. With `isComplete`, there must be no others. */
const waitForKeys = (selector, keys, isComplete) => page.waitForFunction(([selector, keys, isComplete]) => {
  const found = [...document.querySelectorAll(selector)].map((element) => element.dataset.key);
  return String(isComplete ? found.sort() : found.slice(0, keys.length)) === String(isComplete ? keys.sort() : keys);
}, [selector, keys, isComplete], { timeout: 2 * DEADLINE });
const waitForFirstRows = (...names) => waitForKeys("tbody tr", names, false);
const waitForNodes = (...keys) => waitForKeys(".lineage-node", keys, true);

async function commit(group, ...positions) {
  const offsets = positions.map(([topic, to]) => ({ topic, partition: 0, to }));
  const response = await context.request.post(`${base}/api/groups/${group}/offsets`, { headers: { "X-Thalweg-Console": "1" }, data: { offsets } });
  ensure(response.ok(), await response.text());
}

async function emptyCluster() {
  for (const [path, text] of [["groups", "No consumer groups"], ["lineage", "Nothing is connected yet"], ["topics", "No topics"]]) {
    await page.goto(`${base}/${path}`);
    await waitForText(text);
  }
  await check("an empty list");
}

async function createTopic() {
  allowFailedRequests();
  await page.locator(".empty-state").getByRole("button", { name: "Create topic" }).click();
  await page.getByLabel("Name", { exact: true }).fill("orders");
  await page.getByLabel("Partitions").fill("3");
  await page.getByLabel("Replication factor").fill("5");
  await page.getByRole("combobox", { name: "Cleanup policy" }).selectOption("compact,delete");
  await page.getByRole("combobox", { name: /^Retention time/ }).selectOption("Days");
  await page.getByLabel("Number of days").fill("2");
  await click("Create");
  await waitForText(/replication factor/i, "dialog [role=alert]");
  await check("the create topic dialog");
  await page.getByLabel("Replication factor").fill("1");
  await click("Create");
  await waitForCell("orders", "compact,delete");
  await waitForCell("orders", "3");
  const described = cli("topic describe orders");
  ensure(/retention\.ms\D+172800000/.test(described), described);
}

/** Creates more than one page of topics and groups. The largest of each sorts last by name. */
async function createData() {
  cli(`topic create payments shipments trips web-clicks _schemas sql-CTAS_TOTALS_1-counts-changelog ${series("sensor", 55).join(" ")} --partitions 1`);
  cli("topic create users --partitions 1 --config cleanup.policy=compact");
  for (const [topic, number] of [["web-clicks", 5000], ["payments", 300], ["shipments", 20]]) cli(`produce ${topic}`, records(number));
  await commit("warehouse-loader", ["web-clicks", 1000], ["payments", 100], ["shipments", 20]);
  await commit("fraud-detection", ["payments", 180]);
  await commit("tracking", ["shipments", 20]);
  await commit("_confluent-monitoring", ["users", 0]);
  for (const name of series("sensor", 55)) await commit(`${name}-alerts`, [name, 0]);
}

async function topicList() {
  await page.goto(`${base}/topics`);
  await waitForText("1–50 of 61");
  await waitForFirstRows("orders", "payments");
  await click("Next page");
  await waitForText("51–61 of 61");
  await page.reload();
  await waitForCell("users", "compact");
  await click("Size");
  await waitForFirstRows("web-clicks", "payments", "shipments");
  await row("payments").getByText(/lag (≤ )?200$/).waitFor();
  await row("payments").getByRole("link", { name: "+1" }).waitFor();
  await waitForCell("payments", "0/s");
  await check("topics");
  await click("Cleanup policy");
  await waitForFirstRows("users", "orders");
  await click("Consumers");
  await waitForFirstRows("payments", "shipments");
  const producer = spawn(binary, ["bench", "produce", "trips", "-n", "100000", "--rate", "20", "--size", "10", "-b", broker], { stdio: "ignore" });
  await click("Records in").then(() => waitForFirstRows("trips")).finally(() => producer.kill());

  await page.getByLabel("Filter topics by name").fill("CHANGELOG");
  await waitForText('No topic matches "CHANGELOG"');
  await page.getByLabel("Show internal topics").check();
  await waitForFirstRows("sql-CTAS_TOTALS_1-counts-changelog");
  await page.getByLabel("Filter topics by name").fill("nothing");
  await click("Clear filter");
  await waitForText(/^1–50 of 6[4-9]$/);
}

async function groupList() {
  const consumer = spawn(binary, ["consume", "shipments", "--group", "tracking", "--follow", "-b", broker], { stdio: "ignore" });
  try {
    await page.goto(`${base}/groups`);
    await waitForText("1–50 of 58");
    await waitForFirstRows("warehouse-loader", "fraud-detection");
    await row("warehouse-loader").getByRole("cell", { name: /^(≤ )?4,200$/ }).waitFor();
    await check("groups");
    await click("Members");
    await waitForFirstRows("tracking");
    await waitForCell("tracking", "1");
  } finally {
    consumer.kill();
  }
  await page.getByLabel("Show internal groups").check();
  await page.getByLabel("Filter groups by name").fill("monitor");
  await waitForFirstRows("_confluent-monitoring");
}

async function lineage() {
  await page.goto(`${base}/lineage`);
  await waitForText("Showing 100 of 116 nodes");
  await page.getByLabel("Filter by name").fill("ment");
  await waitForNodes("topic:payments", "topic:shipments", "group:warehouse-loader", "group:fraud-detection", "group:tracking");
  await node("group:fraud-detection").getByText(/^Lag (≤ )?120/).waitFor();
  const [topic, group] = [await node("topic:payments").boundingBox(), await node("group:fraud-detection").boundingBox()];
  ensure(topic.x + topic.width < group.x, "a topic is not to the left of its consumer");
  await check("lineage-groups");
  await page.getByRole("button", { name: "Focus on warehouse-loader" }).press("Enter");
  await waitForNodes("topic:payments", "topic:shipments", "topic:web-clicks", "group:warehouse-loader");
  await page.reload();
  await node("topic:web-clicks").getByRole("link").press("Enter");
  await page.waitForURL(`${base}/topics/web-clicks`);
  await page.goto(`${base}/lineage?focus=topic:_schemas`);
  await waitForText("_schemas is not in the graph");
  await page.getByLabel("Show internal topics").check();
  await waitForNodes("topic:_schemas");
}

/** Returns whether the last character of a link is drawn where a user can see it. Runs in the browser. */
function showsLastCharacter(link) {
  const walker = document.createTreeWalker(link, NodeFilter.SHOW_TEXT);
  const text = walker.lastChild();
  const range = document.createRange();
  range.setStart(text, text.length - 1);
  range.setEnd(text, text.length);

  const { x, y, width, height } = range.getBoundingClientRect();
  return link.contains(document.elementFromPoint(x + width / 2, y + height / 2));
}

/** Regression test: Debezium's topics differ only at their end, which was cut off. */
async function longNames() {
  const topic = "production-eu-west-1.postgres-primary.inventory_service.public.customers";
  cli(`topic create ${topic} --partitions 1`);
  await commit("lakehouse", [topic, 0]);

  for (const path of ["topics?find=production", "groups/lakehouse", "lineage?find=production"]) {
    await page.goto(`${base}/${path}`);
    const isVisible = await page.locator(`main a[href="/topics/${topic}"]`).evaluate(showsLastCharacter);
    ensure(isVisible, `${path} cuts off the end of a long name`);
  }
}

async function readOnlyMode() {
  await page.goto(`${readOnly}/topics`);
  await row("orders").waitFor();
  await waitForText("read-only", ".account");
  ensure(!(await page.getByRole("button", { name: "Create topic" }).count()), "a read-only console offers to create a topic");
}

/** Tests that one user's snapshot is never served to another user. */
async function permissions() {
  allowFailedRequests();
  const config = `${directory}/admin.properties`;
  const jaas = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="a:dmin";';
  writeFileSync(config, `security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=${jaas}\n`);
  const asAdmin = (line) => cli(line, undefined, ["-b", securedBroker, "--command-config", config]);
  const logIn = async (user, password, path) => {
    await context.request.post(`${secured}/api/session`, { headers: { "X-Thalweg-Console": "1" }, data: { user, password } });
    await page.goto(`${secured}/${path}`);
  };
  asAdmin("topic create rides salaries");
  asAdmin("acl allow alice read --topic rides");
  asAdmin("group reset-offsets payroll --topic rides --to-offset 0 --execute");
  await logIn("admin", "a:dmin", "topics");
  await waitForFirstRows("rides", "salaries");
  await row("rides").getByText("payroll").waitFor();
  await click("Create topic");
  await page.getByLabel("Name", { exact: true }).fill("audited");
  await click("Create");
  await row("audited").waitFor();

  // The node buffers audit lines, and writes them in the background.
  await eventually("the audit log has the new topic", async () => {
    const response = await context.request.get(`${secured}/api/access/audit?text=audited`);
    return (await response.text()).includes("User:admin");
  });

  await logIn("alice", "ali", "topics");
  for (const list of ["topic-list", "group-list"]) {
    const text = await (await context.request.get(`${secured}/api/${list}?cached=true&internal=true`)).text();
    ensure(text.includes('"rows"') && !/salaries|payroll/.test(text), `alice sees ${text}`);
  }
  await waitForKeys("tbody tr", ["rides"], true);
  await waitForText("Sizes require the Describe permission on the cluster.");
  const mayCreate = async () => {
    const response = await context.request.get(`${secured}/api/permissions`);
    return (await response.json()).can_create_topics;
  };
  ensure(!(await mayCreate()), "a reader is offered to create topics");

  // The brokers report no permissions for a prefix that has no topics yet.
  asAdmin("acl allow alice create --topic alice-*");
  await eventually("alice is offered to create topics", mayCreate);
  await page.reload();
  await click("Create topic");
  await page.getByLabel("Name", { exact: true }).fill("forbidden");
  await click("Create");
  await waitForText(/authoriz/i, "dialog [role=alert]");
  await page.goto(`${secured}/lineage?all=true`);
  await waitForNodes("topic:rides");
}

await run(emptyCluster, createTopic, createData, topicList, groupList, lineage, longNames, readOnlyMode, permissions);
