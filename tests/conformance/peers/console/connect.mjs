// Tests the Kafka Connect pages: node connect.mjs CONSOLE READ_ONLY_CONSOLE MASKING_CONSOLE WORKER WORKER_DIRECTORY

import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { allowFailedRequests, check, click, context, ensure, eventually, page, run, waitForText } from "./browser.mjs";

const [base, readOnly, masking, workerUrl, directory] = process.argv.slice(2);
/** The sink's file. Its directory is missing at first, so the task fails with a trace that contains the "password". */
const SINK_FILE = "export/orders?password=swordfish";
const SECRETS = /swordfish|hunter2|chain-text/;
const CHANGE = { "X-Thalweg-Console": "1" };

async function worker(path, method = "GET", data = undefined) {
  const headers = { Authorization: `Basic ${btoa("console:worker-password")}`, "Content-Type": "application/json" };
  const response = await fetch(workerUrl + path, { method, headers, body: data && JSON.stringify(data) });
  return { status: response.status, body: await response.json().catch(() => null) };
}

const awaitTask = (name, state) => eventually(`${name} is ${state}`, async () => (await worker(`/connectors/${name}/status`)).body.tasks[0].state === state);
const logIn = async (user) => ensure((await context.request.post(`${base}/api/session`, { headers: CHANGE, data: { user, password: user } })).ok(), `${user} cannot log in`);
const postStatus = async (url, data = {}) => (await context.request.post(url, { headers: CHANGE, data })).status();
const configField = () => page.getByLabel("Config (JSON)");

async function editConfig(changes) {
  await configField().fill(JSON.stringify({ ...JSON.parse(await configField().inputValue()), ...changes }, null, 2));
  await click("Review");
}

async function confirm(opener, action, toast) {
  await click(opener);
  await page.locator("dialog[open] .fields p").first().waitFor();
  await click(action);
  await waitForText(toast, ".toasts");
}

async function create() {
  await eventually("the worker is healthy", async () => (await worker("/health")).status === 200);
  writeFileSync(`${directory}/orders.txt`, "first order\n");
  await logIn("admin");
  await page.goto(`${base}/connect`);
  await waitForText("No connectors");
  await click("Create connector");
  await page.getByLabel("Name").fill("orders-import");
  await page.getByLabel("Class").selectOption({ label: "FileStreamSourceConnector (source)" });
  await waitForText("Configs of this connector class");
  await editConfig({ file: "orders.txt", topic: "orders", "batch.size": "many" });
  await waitForText("batch.size: Invalid value many");
  await check("connector creation");
  await editConfig({ "batch.size": 100 });
  await waitForText("has validated this config");
  await click("Create");
  await page.waitForURL(`${base}/connect/orders-import`);
  await awaitTask("orders-import", "RUNNING");
}

async function list() {
  const sink = { "connector.class": "FileStreamSink", topics: "orders", file: SINK_FILE, "database.password": "hunter2" };
  const heartbeats = { "connector.class": "MirrorHeartbeatConnector", "source.cluster.alias": "eu", "target.cluster.alias": "us", "ssl.keystore.certificate.chain": "chain-text" };
  for (const request of [{ name: "orders-export", config: sink }, { name: "eu heartbeats", config: heartbeats, initial_state: "STOPPED" }]) {
    await eventually(`${request.name} is created`, async () => (await worker("/connectors", "POST", request)).status === 201);
  }
  await awaitTask("orders-export", "FAILED");
  await page.goto(`${base}/connect`);
  await page.getByRole("row", { name: /orders-export Task failed Sink FileStreamSink orders 0 of 1/ }).waitFor();
  await page.getByRole("row", { name: /orders-import Running Source FileStreamSourceConnector orders 1 of 1/ }).waitFor();
  await check("connect");
  await click("Failed");
  await page.getByRole("link", { name: "orders-import" }).waitFor({ state: "detached" });
  await page.getByRole("link", { name: "orders-export" }).click();
  await waitForText("NoSuchFileException: export/orders?password=********");
  await page.getByText("Stack trace").click();
  await check("connector");
  for (const path of ["", "/orders-export", "/eu%20heartbeats"]) {
    const response = await context.request.get(`${base}/api/connectors${path}`);
    ensure(response.ok() && !SECRETS.test(await response.text()), `/api/connectors${path} returned ${await response.text()}`);
  }
  // Only its plugin's declaration reveals that the certificate chain is a password.
  const { config } = await (await context.request.get(`${base}/api/connectors/eu%20heartbeats`)).json();
  ensure(config["ssl.keystore.certificate.chain"] === "********" && config["source.cluster.alias"] === "eu", JSON.stringify(config));
}

async function lineage() {
  await page.goto(`${base}/lineage`);
  for (const edge of ["connector:orders-import > topic:orders", "topic:orders > connector:orders-export"]) {
    await page.locator(`.edge[data-key="${edge}"]`).waitFor({ state: "attached" });
  }
  await waitForText("1 failed task", '[data-key="connector:orders-export"]');
}

async function restrictedConsoles() {
  for (const url of [readOnly, masking]) {
    await page.goto(`${url}/connect/orders-export`);
    await waitForText(url === masking ? "This trace is hidden" : "Task 0 failed");
    ensure(!(await page.getByRole("button", { name: url === masking ? "Edit" : /Edit|Restart|Pause|Delete/ }).count()), `${url} offers a change`);
    ensure(await postStatus(`${url}/api/connectors/orders-export/config`) === 403, `${url} did not reject a config change`);
  }
  ensure(await postStatus(`${readOnly}/api/connectors/orders-export/pause`) === 403, "the read-only console did not reject a pause");
}

async function permissions() {
  allowFailedRequests();
  await logIn("guest");
  await page.goto(`${base}/connect`);
  await waitForText("User:guest is not authorized to view connectors");
  await logIn("viewer");
  await page.goto(`${base}/connect/orders-export`);
  await waitForText("Task 0 failed");
  ensure(!(await page.getByRole("button", { name: /Edit|Restart|Pause|Delete/ }).count()), "a viewer is offered a change");
  ensure(await postStatus(`${base}/api/connectors/orders-export/pause`) === 403, "a viewer's pause was not rejected");
  await logIn("admin");
}

async function restarts() {
  await page.goto(`${base}/connect/orders-export`);
  mkdirSync(`${directory}/export`);
  await confirm("Restart failed", "Restart", "restart of the failed parts");
  await eventually("the sink has written the record", async () => readFileSync(`${directory}/${SINK_FILE}`, "utf8").includes("first order"));
  // A task creates its file when it starts.
  for (const [opener, toast] of [["Restart task 0", "restart of task 0"], ["Restart", "restart of orders-export"]]) {
    await awaitTask("orders-export", "RUNNING");
    rmSync(`${directory}/${SINK_FILE}`);
    await confirm(opener, "Restart", toast);
    await eventually(`${opener} has restarted the task`, async () => existsSync(`${directory}/${SINK_FILE}`));
  }
}

async function edit() {
  allowFailedRequests();
  await click("Edit");
  await editConfig({ file: "elsewhere?password=********" });
  await waitForText("enter the complete value");
  await editConfig({ file: "export/orders?password=********", topics: "orders,payments" });
  await waitForText("to change topics, enter database.password, file again");
  await editConfig({ file: SINK_FILE, "database.password": "hunter2" });
  await page.getByRole("row", { name: "topics orders orders,payments" }).waitFor();
  await check("connector config review");
  await click("Apply");
  await waitForText("Updated connector", ".toasts");
  const { body } = await worker("/connectors/orders-export/config");
  ensure(body.topics === "orders,payments" && body.file === SINK_FILE && body["database.password"] === "hunter2", `the config is ${JSON.stringify(body)}`);
}

async function pauseResumeAndDelete() {
  allowFailedRequests();
  await page.goto(`${base}/connect/orders-import`);
  await confirm("Pause", "Pause", "Paused connector");
  await awaitTask("orders-import", "PAUSED");
  await confirm("Resume", "Resume", "Resumed connector");
  await awaitTask("orders-import", "RUNNING");
  await click("Edit");
  await editConfig({ "batch.size": "200" });
  await click("Apply");
  await waitForText("Updated connector", ".toasts");
  await click("Delete");
  await page.getByLabel("Type orders-import to confirm").fill("orders-import");
  await check("connector deletion");
  await click("Delete");
  await page.waitForURL(`${base}/connect`);
  ensure((await worker("/connectors/orders-import")).status === 404, "the connector still exists");
}

/** Connect writes a dead letter for a value that is not JSON, and the console restores the record from it. */
async function redrive() {
  const api = async (path, data) => {
    const options = { method: data ? "POST" : "GET", headers: CHANGE, data };
    return (await context.request.fetch(`${base}/api/topics${path}`, options)).text();
  };
  const config = {
    "connector.class": "FileStreamSink", topics: "invoices", file: "invoices.txt",
    "value.converter": "org.apache.kafka.connect.json.JsonConverter", "errors.tolerance": "all",
    "errors.deadletterqueue.topic.name": "invoices-dlq", "errors.deadletterqueue.topic.replication.factor": "1",
    "errors.deadletterqueue.context.headers.enable": "true",
  };
  await api("", { name: "invoices", partitions: 3 });
  const headers = [{ name: "trace", value: { text: "7" } }];
  await api("/invoices/records", { partition: 2, key: { text: "a" }, value: { text: "not JSON" }, headers });
  await eventually("the sink is created",
    async () => (await worker("/connectors", "POST", { name: "invoices", config })).status === 201);
  await eventually("there is a dead letter", async () => (await api("/invoices-dlq/download")).includes("not JSON"));

  await page.goto(`${base}/topics/invoices-dlq?open=0:0`);
  await waitForText("Dead-lettered by Kafka Connect");
  await confirm("Redrive", "Redrive", "1 record redriven");

  const [original, redriven] = (await api("/invoices/download")).trim().split("\n");
  ensure(redriven === original.replace('"offset":0', '"offset":1'), `${original} was redriven as ${redriven}`);
}

async function unreachableWorker() {
  allowFailedRequests();
  console.log("stop the worker");
  await page.goto(`${base}/connect`);
  await waitForText("cannot reach Kafka Connect");
}

await run(create, list, lineage, restrictedConsoles, permissions, restarts, edit, pauseResumeAndDelete, redrive,
  unreachableWorker);
