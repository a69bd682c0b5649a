// Browser test of the schema pages, the record browser and producing:
//   node schemas.mjs THALWEG DIR BROKER CONSOLE READ_ONLY_CONSOLE SECURED_BROKER SECURED_CONSOLE SECURED_REGISTRY

import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import {
  allowFailedRequests, check, click, context, ensure, ensureOffers, page, run, waitForText,
} from "./browser.mjs";

const [binary, dir, broker, consoleAddress, readOnlyAddress, securedBroker, securedAddress, registryAddress] = process.argv.slice(2);
const [base, readOnly, secured, registry] = [consoleAddress, readOnlyAddress, securedAddress, registryAddress].map((address) => `http://${address}`);

const thalweg = (args, input, address = broker) => execFileSync(binary, [...args, "-b", address], { input, encoding: "utf8", stdio: "pipe" });
const toast = (text) => waitForText(text, ".toasts");
const fill = (name, text) => page.getByRole("textbox", { name, exact: true }).fill(text);
const choose = (name, option) => page.getByRole("combobox", { name }).selectOption(option);
const countButtons = (name) => page.getByRole("button", { name }).count();

async function call(url, { method = "GET", data, user } = {}) {
  const headers = { "X-Thalweg-Console": "1", ...(user && { Authorization: `Basic ${btoa(user)}` }) };
  const response = await context.request.fetch(url, { method, data, headers });
  return { status: response.status(), body: await response.json() };
}
const post = (url, data, user) => call(url, { method: "POST", data, user });

async function expectStatus(request, expected, text = "") {
  const { status, body } = await request;
  ensure(status === expected && JSON.stringify(body).includes(text), `expected ${expected} with "${text}", got ${status} ${JSON.stringify(body)}`);
  return body;
}

const MONEY = 'syntax = "proto3";\npackage shop;\nmessage Money { string currency = 1; int64 cents = 2; }';
const ORDER = `syntax = "proto3";\npackage shop;\nimport "money.proto";
  message Order { string id = 1; string customer = 2; int32 quantity = 3; Money total = 4; repeated string tags = 5; }
  message Refund { string order = 1; }`;
const avro = (...fields) => JSON.stringify({ type: "record", name: "Customer", namespace: "shop", fields: [{ name: "id", type: "long" }, ...fields] }, null, 2);
const [NAME, FAX] = [{ name: "name", type: "string" }, { name: "fax", type: "string" }];
const EMAIL = { name: "email", type: ["null", "string"], default: null };
const CLICK = JSON.stringify({ type: "object", required: ["url"], properties: { url: { type: "string" }, ms: { type: "integer", minimum: 0 } } });

function createData() {
  const register = (subject, type, text, ...more) => thalweg(["schema", "register", subject, "-", "--type", type, ...more], text);
  for (const topic of ["orders", "customers", "clicks", "notes"]) thalweg(["topic", "create", topic, "--partitions", topic === "orders" ? "3" : "1"]);
  register("shop/money.proto", "protobuf", MONEY);
  register("orders-value", "protobuf", ORDER, "--reference", "money.proto=shop/money.proto:1");
  register("customers-key", "avro", '"long"');
  register("customers-value", "avro", avro(NAME, FAX));
  thalweg(["produce", "customers", "--key-separator", "|"], '7|{"id":7,"name":"Ada","fax":"none"}\n');
  register("customers-value", "avro", avro(NAME, EMAIL));
  const order = (n) => ({ id: `o-${n}`, customer: ["Ada", "Kofi", "Zoë"][n % 3], quantity: 1 + (n % 4), total: { currency: "EUR", cents: 995 * n }, tags: ["web"] });
  thalweg(["produce", "orders", "--key-separator", "|"], Array.from({ length: 70 }, (_, n) => `o-${n + 1}|${JSON.stringify(order(n + 1))}\n`).join(""));
}

/** Regression test: plain JSON was written to a Protobuf topic. */
async function serverEnforcesSchemas() {
  const produce = (topic, data) => post(`${base}/api/topics/${topic}/records`, data);
  const stored = async (topic, { partition, offset }) => (await call(`${base}/api/topics/${topic}/records/${partition}/${offset}`)).body;
  await expectStatus(produce("orders", { value: { text: '{"hello":"world"}' } }), 422, "hello");
  await expectStatus(produce("orders", { value: { text: '{"total":{"cents":true}}' } }), 422, String.raw`field \"total\": field \"cents\"`);
  await expectStatus(produce("customers", { key: { text: "seven" }, value: null }), 422, "the key does not match");
  await expectStatus(produce("notes", { value: { json: "{}" } }), 422, "has no schema");
  await expectStatus(produce("orders", { value: { json: "{}", raw: true } }), 400);
  await expectStatus(produce("misspelled", { value: { text: "plain" } }), 404);
  const note = await expectStatus(produce("notes", { value: { text: "plain" } }), 200);
  await expectStatus(produce("orders", { like: { topic: "notes", ...note } }), 422, "was not written with this subject");
  const refund = await stored("orders", await expectStatus(produce("orders", { value: { text: '{"order":"o-1"}', message: "Refund" } }), 200));
  ensure(refund.value.text === '{"order":"o-1"}' && refund.value.schema.subject === "orders-value", `unexpected record: ${JSON.stringify(refund)}`);
}

async function recordBrowser() {
  allowFailedRequests();
  await page.goto(`${base}/topics/orders`);
  await waitForText(/^50 records, newest first/);
  await check("records");
  await click("Show more");
  await waitForText(/^71 records, newest first/);
  await page.getByRole("searchbox").fill("value.total.cents > 60000");
  await click("Search");
  await waitForText(/^10 records, newest first/);
  await page.locator("tbody tr", { hasText: '"o-69"' }).locator("td").nth(4).click();
  await waitForText("orders-value v1", "aside");
  await waitForText("Protobuf · ID 2", "aside");
  await check("record-with-schema");
  await page.keyboard.press("Escape");
  await page.locator("aside").waitFor({ state: "detached" });
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "CSV" }).click()]);
  ensure(readFileSync(await download.path(), "utf8").includes("o-70"), "the download lacks a record");

  await page.getByRole("searchbox").fill("");
  await click("Live tail");
  await waitForText(/^Live tail:/);
  await click("Produce record");
  await waitForText(/Protobuf schema of orders-value version 1/, "dialog");
  await click("Insert sample value");
  await page.waitForFunction(() => document.querySelector("textarea[aria-label=Value]").value.includes('"cents": 0'));
  await check("the produce dialog");
  await fill("Value", '{"id":"o-99","quantity":"many"}');
  await click("Produce");
  await waitForText(/field "quantity"/, "dialog");
  await fill("Value", '{"id":"o-99","quantity":2}');
  await fill("Key", "o-99");
  await click("Add header");
  await fill("Header name", "trace");
  await click("Produce");
  await toast(/^Produced to partition/);
  await page.locator("tbody tr", { hasText: '{"id":"o-99"' }).getByRole("button").click();
  await waitForText("orders-value v1", "aside");
  await waitForText("trace", "aside");
  await click("Stop live tail");

  await click("Produce record");
  await choose("Value encoding", "raw");
  await waitForText(/bypass the schema/, "dialog");
  await fill("Value", "not protobuf");
  await click("Produce");
  await waitForText("not protobuf", "tbody");
}

/** Regression test: the rows of Kafka Connect's JSON showed only the start of their schema. */
async function connectEnvelope() {
  const fields = Array.from({ length: 30 }, (_, index) => ({ type: "string", field: `column_${index}` }));
  const envelope = (payload) => JSON.stringify({ schema: { type: "struct", fields }, payload });
  const change = (id, city) => ({ before: null, after: { id, "home city": city }, source: {}, op: "c" });
  const line = (id, city) => `${envelope({ id })}|${envelope(change(id, city))}\n`;
  thalweg(["produce", "changes", "--key-separator", "|"], line(1, "Oslo") + line(2, "Lima"));

  await page.goto(`${base}/topics/changes`);
  await waitForText('{"id":2}', "tbody");
  await waitForText('"home city":"Lima"', "tbody");

  await click("Columns");
  await page.getByLabel("value.after['home city']").check();
  await check("the columns dialog");
  await click("Show columns");
  await page.getByRole("searchbox").fill("value.after.id = 1");
  await click("Search");
  await waitForText(/^1 record, newest first/);

  await page.getByRole("cell", { name: "Oslo", exact: true }).click();
  const shown = await page.getByRole("group", { name: "Value", exact: true }).innerText();
  ensure(shown.includes("Oslo") && !shown.includes("column_0"), `the record panel shows ${shown}`);
  await check("a record with columns");
}

/** An edited copy keeps the version of its original, and a tombstone keeps the key's bytes. */
async function editing() {
  await page.goto(`${base}/topics/customers?open=0:0`);
  await waitForText("customers-key v1", "aside");
  await click("Edit and produce");
  await fill("Value", '{"id":7,"name":"Ada L.","fax":"none"}');
  await click("Produce");
  await toast(/offset 1\./);
  await click("Delete key");
  await click("Produce");
  await toast(/offset 2\./);
  const [first, edited, tombstone] = await Promise.all([0, 1, 2].map(async (offset) => (await call(`${base}/api/topics/customers/records/0/${offset}`)).body));
  ensure(edited.value.schema.version === 1 && edited.value.text.includes("Ada L."), `unexpected copy: ${JSON.stringify(edited)}`);
  ensure(tombstone.value === null && tombstone.key.base64 === first.key.base64, `unexpected tombstone: ${JSON.stringify(tombstone)}`);
  await page.getByRole("link", { name: "customers-value v1" }).click();
  await waitForText('"fax"');
}

/** A dead letter is redriven with its exact bytes, and one whose source is gone is reported. */
async function redriving() {
  const { value } = (await call(`${base}/api/topics/customers/records/0/0`)).body;
  const hex = Buffer.from(value.base64, "base64").toString("hex");
  const deadLetter = (source) => `${JSON.stringify({ value: { hex }, headers: [{ key: "__connect.errors.topic", value: source }] })}\n`;
  thalweg(["topic", "create", "failed", "--partitions", "1"]);
  thalweg(["produce", "failed", "--input", "json"], deadLetter("customers") + deadLetter("gone"));
  await page.goto(`${base}/topics/failed`);
  await click("Select all 2 dead letters");
  await click("Redrive 2 dead letters");
  await waitForText("skipped", "dialog");
  await click("Redrive");
  await waitForText("1 of 2 records redriven", "dialog");
  const redriven = await expectStatus(call(`${base}/api/topics/customers/records/0/3`), 200);
  ensure(redriven.value.base64 === value.base64, `unexpected record: ${JSON.stringify(redriven)}`);
}

async function browsing() {
  await page.goto(`${base}/schemas`);
  await waitForText("4 subjects");
  await check("schemas");
  await page.getByRole("searchbox").fill("MONEY");
  await waitForText(/^1 subject$/);
  await page.getByRole("link", { name: "shop/money.proto" }).click();
  await page.getByRole("link", { name: "orders-value v1" }).click();
  await page.getByRole("link", { name: "shop/money.proto v1" }).waitFor();
  await page.getByRole("link", { name: "orders", exact: true }).waitFor();
  await check("subject");
  await page.goto(`${base}/schemas/customers-value/diff`);
  await waitForText("Version 2 can read data written with version 1.");
  await waitForText(/Version 1 cannot read all data/);
  await waitForText('"email"', ".code ins");
  await check("schema-diff");
  await click("Unified");
  await choose("From", "2");
  await choose("To", "1");
  await waitForText('"email"', ".code.unified del");
}

async function evolving() {
  allowFailedRequests();
  const incompatible = avro(NAME, EMAIL, { name: "tier", type: "int" });
  await page.goto(`${base}/schemas/customers-value/check`);
  await fill("Schema", incompatible);
  await click("Check compatibility");
  await waitForText("Not compatible with version 2");
  await waitForText(/tier/, ".reasons");
  await check("schema-check");
  await expectStatus(post(`${base}/api/schemas/subjects/customers-value/versions`, { schema: incompatible }), 409);
  await click("Edit compatibility");
  await choose("Compatibility level", "FORWARD");
  await click("Save");
  await waitForText("set for this subject");
  await click("Check compatibility");
  await click("Register as new version");
  await click("Review");
  await click("Register");
  await toast(/version 3 of customers-value/);
  ensure(thalweg(["schema", "show", "customers-value"]).includes("tier"), "the version was not registered");
  await page.goto(`${base}/schemas/customers-value?version=1`);
  await click("New version");
  await click("Review");
  await waitForText(/already version 1.*version 3 stays the latest/);
  await click("Cancel");
  await click("Edit compatibility");
  await choose("Compatibility level", "");
  await click("Save");
  await waitForText("inherited");

  await page.goto(`${base}/schemas`);
  await click("Global compatibility");
  await choose("Compatibility level", "FULL");
  await click("Save");
  await waitForText("Global compatibility: FULL");
  await click("Register schema");
  await fill("Subject", "clicks-value");
  await choose("Type", "JSON");
  await fill("Schema", CLICK);
  await check("the register dialog");
  await click("Review");
  await click("Register");
  await toast(/version 1 of clicks-value/);
  await expectStatus(post(`${base}/api/topics/clicks/records`, { value: { text: '{"url":"/","ms":-1}' } }), 422, "ms");
  await expectStatus(post(`${base}/api/topics/clicks/records`, { value: { text: '{"url":"/"}' } }), 200);
}

async function deleting() {
  const subjects = (...args) => thalweg(["schema", "list", ...args]);
  await page.goto(`${base}/schemas`);
  await click("Register schema");
  await fill("Subject", "invoices-value");
  await choose("Type", "PROTOBUF");
  await fill("Schema", ORDER);
  await click("Add reference");
  await fill("Reference name", "money.proto");
  await fill("Referenced subject", "shop/money.proto");
  await click("Review");
  await click("Register");
  await page.getByRole("link", { name: "shop/money.proto v1" }).click();
  await page.getByRole("link", { name: "invoices-value v1" }).waitFor();
  await click("Delete subject");
  await waitForText(/reference it first: invoices-value v1, orders-value v1/, "dialog");
  await page.goto(`${base}/schemas/customers-value`);
  await click("Delete version");
  await waitForText("Used by customers: the latest version will be 2.", "dialog");
  await check("the delete dialog");
  await click("Delete");
  await toast(/Deleted version 3/);
  ensure(!thalweg(["schema", "show", "customers-value"]).includes("tier"), "the version was not deleted");
  for (const [open, confirm, args] of [["Delete subject", "Delete", []], ["Delete permanently", "Delete permanently", ["--deleted"]]]) {
    ensure(subjects(...args).includes("clicks-value"), "the subject disappeared too early");
    await page.goto(`${base}/schemas/clicks-value`);
    await click(open);
    await fill("Type clicks-value to confirm", "clicks-value");
    await click(confirm);
    await toast(/eleted subject clicks-value/);
    ensure(!subjects(...args).includes("clicks-value"), "the subject was not deleted");
  }
}

async function readOnlyAndForeignRegistry() {
  const register = (url) => post(`${url}/api/schemas/subjects/notes-value/versions`, { schema: '"string"' });
  await page.goto(`${readOnly}/schemas/customers-value/check`);
  await click("Check compatibility");
  await waitForText(/already the latest version/);
  await fill("Schema", avro(NAME, EMAIL, { name: "note", type: "string", default: "" }));
  await click("Check compatibility");
  await waitForText("Compatible under FULL");
  ensure((await countButtons(/New version|Delete|Edit|Register/)) === 0, "a read-only console offers changes");
  await expectStatus(register(readOnly), 403, "read-only");
  // Confluent Schema Registry writes this record, without a transaction, when it starts.
  thalweg(["produce", "_schemas", "--input", "json"], `${JSON.stringify({ key: '{"keytype":"NOOP","magic":0}', value: null })}\n`);
  await expectStatus(register(base), 409, "Another schema registry");
  await page.goto(`${base}/schemas`);
  await waitForText(/^Another schema registry manages/);
  await waitForText("orders-value");
  ensure((await countButtons(/Register|Global/)) === 0, "the console offers changes to a foreign registry");
}

async function permissions() {
  const [admin, alice] = ["admin:a:dmin", "alice:ali"];
  const login = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="a:dmin";';
  writeFileSync(`${dir}/admin.properties`, `security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=${login}\n`);
  const asAdmin = (...args) => thalweg([...args, "--command-config", `${dir}/admin.properties`], "", securedBroker);
  for (const topic of ["mine", "secret"]) asAdmin("topic", "create", topic);
  asAdmin("acl", "allow", "alice", "read,write", "--topic", "mine");
  const api = `${secured}/api/schemas`;
  // The console and the running registry must never assign the same ID.
  const urls = [`${api}/subjects/secret-value`, `${registry}/subjects/a`, `${api}/subjects/b`, `${registry}/subjects/c`];
  const fixed = (size) => ({ schema: JSON.stringify({ type: "fixed", name: "F", size }) });
  const ids = await Promise.all(urls.map(async (url, index) => (await expectStatus(post(`${url}/versions`, fixed(index + 1), admin), 200)).id));
  ensure(new Set(ids).size === urls.length, `duplicate schema IDs: ${ids}`);

  await expectStatus(post(`${api}/subjects/mine-value/versions`, { schema: '"string"' }, alice), 200);
  const withSecret = { schema: '"F"', references: [{ name: "F", subject: "secret-value", version: 1 }] };
  for (const [method, path, data] of [
    ["GET", "/subjects/secret-value"], ["GET", "/subjects/secret-value/diff?from=1&to=1"], ["GET", "/topics/secret"],
    ["POST", "/subjects/secret-value/check", fixed(1)], ["POST", "/subjects/secret-value/versions", fixed(1)],
    ["POST", "/subjects/mine-key/versions", withSecret], ["POST", "/subjects/mine-value/compatibility", { compatibility: "NONE" }],
    ["POST", "/compatibility", { compatibility: "NONE" }], ["DELETE", "/subjects/mine-value"], ["DELETE", "/subjects/mine-value/versions/1"],
  ]) await expectStatus(call(api + path, { method, data, user: alice }), 403);
  const foreignBytes = Buffer.from([0, 0, 0, 0, ids[0], 65]).toString("base64");
  const { offset } = await expectStatus(post(`${secured}/api/topics/mine/records`, { partition: 0, value: { base64: foreignBytes } }, alice), 200);
  for (const [user, subject] of [[alice, undefined], [admin, "secret-value"]]) {
    const { value } = (await call(`${secured}/api/topics/mine/records/0/${offset}`, { user })).body;
    ensure(value.schema?.subject === subject && (value.format === "avro") === (user === admin), `${user} sees ${JSON.stringify(value)}`);
  }

  allowFailedRequests();
  await page.goto(`${secured}/schemas`);
  await page.getByLabel("Username").fill("alice");
  await page.getByLabel("Password").fill("ali");
  await page.keyboard.press("Enter");
  await waitForText(/^1 subject$/);
  await page.getByRole("link", { name: "mine-value" }).click();
  await page.getByRole("button", { name: "New version" }).waitFor();
  ensure((await countButtons(/Delete|Edit/)) === 0, "the console offers changes that the user may not make");
  await page.getByRole("link", { name: "mine", exact: true }).click();
  await ensureOffers("Produce record", /Delete topic|Add partitions/);

  const audit = readFileSync(`${dir}/audit.log`, "utf8").split("\n").filter((line) => line.includes("User:alice") && line.includes('"Console"'));
  for (const [operation, isAllowed] of [["WRITE", true], ["DELETE", false]]) {
    const expected = `"operation":"${operation}","resource":"TOPIC:mine","allowed":${isAllowed}`;
    ensure(audit.some((line) => line.includes(expected)), `the audit log lacks ${operation}: ${audit.join("\n")}`);
  }
}

await run(
  createData, serverEnforcesSchemas, recordBrowser, connectEnvelope, editing, redriving, browsing, evolving, deleting,
  readOnlyAndForeignRegistry, permissions,
);
