// Tests the SQL page. The arguments are "features" or "acls", and the settings from src/scenarios/console/sql.rs as JSON.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { allowFailedRequests, check, click, ensure, page, run, waitForText } from "./browser.mjs";

const settings = JSON.parse(process.argv[3]);
const RIDE_COUNT = 10_500;
const CITIES = ["lagos", "nairobi", "lagos", "accra", "kigali"];

const thalweg = (args, input) => execFileSync(settings.binary, [...args, ...settings.cli], { input, encoding: "utf8" });
const shell = (statements) => thalweg(["sql", "-o", "json", ...(settings.sql ? ["--server", settings.sql] : []), "-e", statements]);
const produce = (topic, values) => thalweg(["produce", topic], values.map((value) => `${JSON.stringify(value)}\n`).join(""));
const link = (statement) => `/sql?${new URLSearchParams({ statement })}`;

const editor = page.getByRole("textbox", { name: "Statement" });
const tree = page.locator(".tree");
const entry = (name) => tree.getByRole("button", { name, exact: true });
const queryRow = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name: new RegExp(`_${name}_`, "i") }) });
const waitForResult = (text) => waitForText(text, ".results");

/** Opens a page with an empty editor. */
async function open(address, path = "/sql") {
  await page.goto(`http://${address}/assets/icon.svg`);
  await page.evaluate(() => sessionStorage.clear());
  await page.goto(`http://${address}${path}`);
}

async function setText(text) {
  await editor.press("Control+a");
  await page.keyboard.insertText(text);
}

async function execute(text, expected) {
  await setText(text);
  await editor.press("Control+Enter");
  await waitForResult(expected);
}

async function download(format) {
  const [file] = await Promise.all([page.waitForEvent("download"), click(`Download ${format}`)]);
  return readFileSync(await file.path(), "utf8");
}

async function checkNullsAndNumbers() {
  await execute(`SELECT 9007199254740993 AS n, CAST(NULL AS TEXT) AS missing, 'NULL' AS word, '=1,"a"' AS formula`, "9007199254740993");
  ensure(await page.locator(".results td em").count() === 1, "only the real NULL should be shown as NULL");
  ensure(await page.locator(".results td.number", { hasText: "9007199254740993" }).count() === 1, "numbers should be right-aligned");
}

async function withoutServer() {
  for (const topic of ["rides", "app-logs", "_confluent-metrics"]) thalweg(["topic", "create", topic, "--partitions", "1"]);
  const ride = (_, n) => ({ ride_id: n, city: CITIES[n % 5], driver: ["Ada", "Kofi", "Zoë"][n % 3], fare: 4.25 + (n % 23), tip: n % 4 ? n % 4 : null });
  produce("rides", Array.from({ length: RIDE_COUNT }, ride));
  produce("app-logs", [{ level: "warn", millis: 31 }, { level: "info", millis: 4 }]);
  await open(settings.withoutServer);
  await waitForText("This cluster has no SQL server");
  await click("Preview app-logs");
  await waitForResult("2 rows");
  await checkNullsAndNumbers();
  await execute("SELECT city FROM rides EMIT CHANGES", "10,500 rows");
  await page.getByRole("link", { name: "Running queries" }).click();
  await waitForText("Persistent queries run on a SQL server");
  await check("no SQL server");
}

async function unreachableServer() {
  allowFailedRequests();
  await open(settings.console, "/sql/queries");
  await waitForText(`SQL server ${settings.sql}`);
  console.log("needs a SQL server");
  await waitForText("No running queries");
}

async function statements() {
  await open(settings.console);
  await setText(`CREATE STREAM trips (ride_id BIGINT, city STRING, driver STRING, fare DOUBLE, tip INT)
  WITH (KAFKA_TOPIC = 'rides', VALUE_FORMAT = 'JSON');
-- A semicolon in a comment; and one in a string.
CREATE STREAM expensive AS SELECT * FROM trips WHERE fare > 25 AND city <> ';';
CREATE TABLE drivers (name STRING PRIMARY KEY, rating DOUBLE) WITH (KAFKA_TOPIC = 'drivers', FORMAT = 'JSON', PARTITIONS = 1);
CREATE MATERIALIZED VIEW revenue AS SELECT city, SUM(fare) AS total FROM trips GROUP BY city;`);
  await click("Run all");
  await waitForText("Materialized views (1)");
  await waitForText("Tables (1)");

  await setText("SELECT 'first' AS a;\nSELECT 'second' AS a;");
  await editor.press("Control+Enter");
  await waitForResult("second");
  await editor.press("Control+Home");
  await editor.press("Shift+End");
  await click("Run");
  await waitForResult("first");

  for (const [failing, message, word] of [
    ["SELECT city,\n  nothing FROM trips", "No field named", "nothing"],
    ["SELECT city\nFROM trips ORDER city", "syntax error at line 2", /ORDER|city/],
    ["SELECT city,\n  missing FROM trips EMIT CHANGES", "line 2:3", "missing"],
  ]) {
    await execute(`SELECT 'é';\n${failing}`, message);
    await editor.locator(".cm-error", { hasText: word }).waitFor();
  }
  await check("sql-error");

  await execute("DEFINE town = 'accra'", "Completed");
  await execute("SELECT COUNT(*) FROM trips WHERE city = '${town}'", "2100");
  await execute("UNDEFINE town", "Completed");
  await execute("EXPLAIN SELECT * FROM trips", "TopicScanExec");
  await execute("SELECT * FROM trips", "stopped after 10000 rows");
  await waitForResult("Incomplete");
  await checkNullsAndNumbers();
  const [csv, json] = [await download("CSV"), await download("JSON")];
  ensure(csv.endsWith(`\r\n9007199254740993,,"NULL","'=1,""a"""\r\n`), `CSV: ${csv}`);
  ensure(/^\{"n":9007199254740993,"missing":null,"word":"NULL",/i.test(json), `JSON: ${json}`);

  await execute("SELECT n, n, n > 1 AS big, ARRAY[n] AS list, t FROM (VALUES (1, '00501'), (2, '+4973112')) v (n, t) ORDER BY 1", "2 rows");
  await page.locator(".results th button", { hasText: "#" }).click();
  const [sortedCsv, sortedJson] = [await download("CSV"), await download("JSON")];
  ensure(sortedCsv.endsWith(`2,2,"true","[2]","+4973112"\r\n1,1,"false","[1]","00501"\r\n`), `CSV: ${sortedCsv}`);
  ensure(/^\{"n":2,"n_2":2,"big":true,"list":\[2\],/i.test(sortedJson), `JSON: ${sortedJson}`);
}

/** A console that masks fields runs EXPLAIN first, which must not shift the position of an error. */
async function errorsWithMasking() {
  const errorOf = async (address, statement) => {
    const lines = await (await fetch(`http://${address}/api${link(statement)}`)).text();
    return JSON.parse(lines.trim().split("\n").at(-1)).error_message;
  };
  const malformed = ["SELECT city FROM trips ORDER city", "SELECT (1 +) FROM trips", "(SELECT 1 +) UNION (SELECT 2)"];
  for (const statement of [...malformed, "SELECT missing FROM trips EMIT CHANGES"]) {
    const [plain, masked] = [await errorOf(settings.console, statement), await errorOf(settings.masked, statement)];
    ensure(/line 1/.test(plain) && masked === plain, `with masking: ${masked}\nwithout: ${plain}`);
  }
}

async function copiesWithMasking() {
  const post = async (path, data) => {
    const headers = { "X-Thalweg-Console": "1" };
    return (await page.request.post(`http://${settings.masked}/api/topics/${path}`, { headers, data })).json();
  };
  const position = { partition: 0, offset: 0 };
  for (const topic of ["payments", "payments-dead", "payments-retry"]) thalweg(["topic", "create", topic, "--partitions", "1"]);
  // Only payments-dead has a rule that payments lacks.
  for (const [topic, sent] of [["payments-dead", 0], ["payments-retry", 1]]) {
    const headers = [{ name: "__connect.errors.topic", value: { text: "payments" } }];
    await post(`${topic}/records`, { value: { text: '{"card":1,"pin":2}' }, headers });
    const result = await post(`${topic}/redrive`, { records: [position], execute: true });
    ensure(result.sent === sent && (sent || /masked fields/.test(result.records[0].error_message)), `${topic}: ${JSON.stringify(result)}`);
  }
  const copy = JSON.stringify(await post("payments/records", { like: { topic: "payments-dead", ...position } }));
  ensure(copy.includes("cannot be copied"), `a masked record was copied: ${copy}`);
}

async function completion() {
  await open(settings.console);
  await entry("TRIPS").waitFor();
  const complete = async (typed, label) => {
    await editor.pressSequentially(typed);
    const option = page.getByRole("option").filter({ has: page.getByText(label, { exact: true }) });
    await option.click();
  };
  await complete("sele", "SELECT");
  await complete("  FROM tri", "TRIPS");
  await complete(" emi", "EMIT CHANGES");
  await editor.press("Home");
  for (const _ of "SELECT ") await editor.press("ArrowRight");
  await complete("ucas", "UCASE");
  await editor.pressSequentially("(dri");
  await page.getByRole("option", { name: /DRIVER\s*STRING/ }).waitFor();
  await check("completion of a column");
  await complete("", "DRIVER");
  const text = await editor.innerText();
  ensure(text.trim() === "SELECT UCASE(DRIVER) FROM TRIPS EMIT CHANGES", `the completed statement is ${text}`);
  const color = (word) => editor.getByText(word, { exact: true }).evaluate((element) => getComputedStyle(element).color);
  ensure(await color("EMIT") === await color("SELECT"), "EMIT should be highlighted as a keyword");
  await editor.press("Tab");
  ensure(await page.evaluate(() => document.activeElement.textContent) === "Run", "Tab should leave the editor");
}

async function catalogAndExamples() {
  await open(settings.console);
  await entry("rides").waitFor();
  ensure(!/_confluent|_thalweg|changelog/.test(await tree.innerText()), "internal topics should be hidden");
  await page.getByLabel("Show internal topics").check();
  await entry("_thalweg_sql").waitFor();
  await page.getByLabel("Show internal topics").uncheck();
  await page.getByLabel("Filter the catalog").fill("LOGS");
  await entry("rides").waitFor({ state: "detached" });
  await entry("app-logs").click();
  await editor.fill("SELECT ");
  await entry("MILLIS BIGINT").click();
  await page.keyboard.insertText(" FROM ");
  await click("Insert app-logs");
  await click("Run");
  await waitForResult("31");
  await page.getByLabel("Filter the catalog").fill("");

  // Every example must work on a topic whose name needs quotes.
  await setText(" ");
  for (const [title, expected] of [["Preview", "2 rows"], ["Follow", "Live"], ["Find", "2 rows"], ["Summarize", "17.5"], ["Count", "Completed"]]) {
    await click("Examples");
    await page.locator(".examples").getByRole("button", { name: new RegExp(`^${title}`) }).click();
    await waitForResult(expected);
  }
  await click("Examples");
  await page.getByRole("button", { name: /^Keep counts/ }).click();
  ensure(!/logs_counts/i.test(shell("SHOW TABLES")), "an example must not make a change by itself");
  await click("Run");
  await waitForText("Materialized views (2)");

  await open(settings.console);
  await entry("TRIPS").click();
  await waitForText("For the stream TRIPS");
  await check("sql-examples");
  await execute(`-- Revenue by city and driver
SELECT city, driver, COUNT(*) AS rides, SUM(fare) AS revenue, MAX(tip) AS best_tip
FROM trips
WHERE fare > 5 AND city <> 'test'
GROUP BY city, driver ORDER BY revenue DESC;`, "12 rows");
  await check("sql");
}

async function liveResults() {
  await open(settings.console);
  await execute("SELECT * FROM trips EMIT CHANGES;", "10,500 rows · showing the newest 1,000");
  produce("rides", [{ ride_id: RIDE_COUNT, city: "tamale", fare: 3 }]);
  await waitForResult("tamale");
  await check("sql-live");
  await click("Stop");
  await waitForResult("Stopped");
  ensure((await download("JSON")).trim().split("\n").length === 1000, "the page should keep exactly 1,000 rows");
  await page.getByLabel("Continuous queries").selectOption("latest");
  await click("Run");
  await waitForResult("Waiting for rows");
  // The query looks up its start offset some time after it has reported its columns.
  const producer = setInterval(() => produce("rides", [{ city: "kisumu", fare: 3 }]), 1000);
  await waitForResult("kisumu").finally(() => clearInterval(producer));
  ensure(!(await download("CSV")).includes("tamale"), "the query should skip the existing records");
}

async function history() {
  await open(settings.console);
  await execute("SELECT 'password=hunter2' AS setting", "1 row");
  ensure(!(await page.evaluate(() => JSON.stringify([localStorage, sessionStorage]) + location.href)).includes("hunter2"), "a secret was stored");
  await page.reload();
  await click("History");
  await page.getByRole("list", { name: "History" }).getByRole("button", { name: /'second'/ }).click();
  await editor.getByText("'second'").waitFor();
  await check("sql-history");
  await click("Clear history");
  await waitForText("will be deleted from this browser", "dialog");
  await click("Clear");
  await waitForText("No history");
}

async function draft() {
  await open(settings.console);
  await execute("SELECT 'ran' AS a;", "1 row");
  await page.keyboard.insertText("\nSELECT 'typed';");
  const ensureIntact = async () => {
    await waitForResult("1 row");
    const text = await editor.innerText();
    ensure(/^SELECT 'ran' AS a;\s+SELECT 'typed';\s*$/.test(text), `the editor has: ${text}`);
  };

  await page.getByRole("link", { name: "Topics", exact: true }).click();
  await editor.waitFor({ state: "detached" });
  await page.goBack();
  await ensureIntact();
  await page.reload();
  await ensureIntact();

  await page.goto(`http://${settings.console}${link("SELECT 'linked'")}`);
  await waitForResult("linked");
  ensure(/'typed';\s+SELECT 'linked'/.test(await editor.innerText()), "a link should add its statement to the draft");
}

async function confirm(verb, effect) {
  await waitForText(effect, "dialog");
  await click(verb);
}

async function runningQueries() {
  await open(settings.console, "/sql/queries");
  await queryRow("COUNTS").getByRole("link", { name: /^app-logs$/i }).waitFor();
  thalweg(["produce", "rides"], "not JSON\n");
  await queryRow("EXPENSIVE").getByRole("link", { name: "1", exact: true }).waitFor();
  await queryRow("REVENUE").getByRole("button", { name: "Pause" }).click();
  await confirm("Pause", "will stop updating REVENUE");
  await queryRow("REVENUE").getByText("Paused").waitFor();
  ensure(shell("SHOW QUERIES").includes("PAUSED"), "the server should report the query as paused");
  produce("rides", Array.from({ length: 500 }, () => ({ city: "accra", fare: 9 })));
  // A sampled lag would be followed by its time.
  await queryRow("REVENUE").getByRole("cell", { name: /^(≤ )?[1-9][\d,]{2,}$/ }).waitFor();
  await check("sql-queries");
  await queryRow("REVENUE").getByRole("button", { name: "Resume" }).click();
  await confirm("Resume", "will continue");
  await queryRow("REVENUE").getByText("Running").waitFor();

  await queryRow("EXPENSIVE").getByRole("link").first().click();
  await waitForText("Unreadable");
  await check("sql-query");
  const id = await page.locator("h1").innerText();
  await page.getByRole("link", { name: "View dead letters" }).click();
  await waitForText("not JSON");
  await page.goBack();
  await click("Terminate");
  await page.getByLabel(`Type ${id} to confirm`).fill(id);
  await check("the dialog to terminate a query");
  await confirm("Terminate", "will stop permanently");
  await queryRow("REVENUE").waitFor();
  ensure(!shell("SHOW QUERIES").includes(id), "the query should be terminated");
}

async function views() {
  shell(`CREATE VIEW cities AS SELECT city FROM trips;
    CREATE MATERIALIZED VIEW on_cities AS SELECT city, COUNT(*) AS n FROM cities GROUP BY city;
    ALTER MATERIALIZED VIEW on_cities RENAME TO city_totals;`);
  await open(settings.console, "/lineage?find=city_totals");
  await page.locator(".lineage-node.query", { hasText: "CITY_TOTALS" }).waitFor();
  await check("a renamed view in the lineage");

  await open(settings.console);
  await entry("CITIES").click();
  await tree.getByRole("button", { name: /^city text$/i }).waitFor();
  await setText("DROP VIEW cities CASCADE");
  await click("Run");
  await page.locator("dialog").getByRole("row", { name: /CITY_TOTALS.*ON_CITIES/ }).waitFor();
  await check("the confirmation of a cascade");
  await click("Cancel");

  await open(settings.console, "/sql/queries");
  await queryRow("ON_CITIES").getByRole("button", { name: "Drop" }).click();
  await page.getByLabel("Type CITY_TOTALS to confirm").fill("CITY_TOTALS");
  await check("the dialog to drop a view");
  await confirm("Drop", "ON_CITIES");
  await waitForText("View CITY_TOTALS was dropped.", ".toasts");
  ensure(!shell("SHOW VIEWS").includes("CITY_TOTALS"), "the view should be dropped");
}

async function brokenView() {
  thalweg(["topic", "create", "levels", "--partitions", "1"]);
  produce("levels", [{ tank: "a", liters: 5 }]);
  shell("CREATE MATERIALIZED VIEW filled AS SELECT tank, SUM(liters) AS liters FROM levels GROUP BY tank");
  await open(settings.console);
  await execute("SELECT * FROM filled EMIT CHANGES", "1 row");

  thalweg(["topic", "delete", "levels", "--yes"]);
  await open(settings.console, "/sql/queries");
  await queryRow("FILLED").getByText("Failed").waitFor();
  await open(settings.console, link("SELECT * FROM filled"));
  await waitForResult("FILLED is out of date");

  await open(settings.console, "/sql/queries");
  await queryRow("FILLED").getByRole("button", { name: "Drop" }).click();
  await page.getByLabel("Type FILLED to confirm").fill("FILLED");
  await check("the dialog to drop a broken view");
  await confirm("Drop", "Cannot be computed again");
  await waitForText("View FILLED was dropped.", ".toasts");
}

async function restrictedChanges() {
  allowFailedRequests();
  const drop = "DROP MATERIALIZED VIEW revenue;";
  await open(settings.console, link("SELECT DISTINCT city FROM trips"));
  await waitForResult("nairobi");
  await open(settings.console, link(drop));
  await waitForResult("came from a link");
  await open(settings.readOnly);
  await execute(drop, "read-only mode");
  await open(settings.readOnly, "/sql/queries");
  await queryRow("REVENUE").waitFor();
  ensure(await page.getByRole("button", { name: /Pause|Terminate/ }).count() === 0, "a read-only console should offer no action");
  await open(settings.console);
  await setText(drop);
  await click("Run");
  await page.locator("dialog").getByRole("row", { name: /REVENUE.*REVENUE/ }).waitFor();
  ensure(shell("SHOW TABLES").includes("REVENUE"), "nothing should be dropped before the confirmation");
  await click("Run");
  await waitForResult("Completed");
  ensure(!shell("SHOW TABLES").includes("REVENUE"), "the view should be dropped");
}

async function logIn(user, password) {
  await page.getByLabel("Username").fill(user);
  await page.getByLabel("Password").fill(password);
  await click("Log in");
}

async function acls() {
  allowFailedRequests();
  for (const name of ["rides", "salaries"]) {
    shell(`CREATE STREAM ${name} (n INT) WITH (KAFKA_TOPIC = '${name}', VALUE_FORMAT = 'JSON', PARTITIONS = 1);
      CREATE STREAM ${name}_copy WITH (KAFKA_TOPIC = '${name}-copy') AS SELECT * FROM ${name};`);
  }
  thalweg(["topic", "create", "mine", "--partitions", "1"]);
  for (const topic of ["rides", "rides-copy"]) thalweg(["acl", "allow", "alice", "read", "--topic", topic]);
  thalweg(["acl", "allow", "alice", "read,write", "--topic", "mine"]);
  thalweg(["acl", "allow", "alice", "all", "--topic", "mine-sql-*", "--group", "mine-sql-*", "--txn", "mine-sql-*"]);
  thalweg(["topic", "create", "hr-pay", "--partitions", "1"]);
  produce("hr-pay", [{ team: "sales" }]);
  thalweg(["acl", "allow", "alice", "all", "--topic", "hr-*", "--group", "hr-*", "--txn", "hr-*"]);
  await open(settings.console);
  await logIn("admin", "a:dmin");
  await execute("SELECT COUNT(*) FROM salaries", "1 row");
  await execute("SET 'auto.offset.reset' = 'earliest' -- salaries", "Completed");
  await click("Log out");
  await logIn("alice", "ali");
  await entry("RIDES").waitFor();
  ensure(!/salaries/i.test(await tree.innerText() + await editor.innerText()), "alice should see neither the topic nor the draft");
  await click("History");
  await waitForText("No history");
  await execute("CREATE STREAM mine WITH (KAFKA_TOPIC = 'mine') AS SELECT * FROM rides", "Completed");

  // The example must work for a user whose ACLs cover only a prefix.
  await click("Examples");
  await click("Catalog");
  await entry("hr-pay").click();
  await waitForText("For the topic hr-pay");
  await page.getByRole("button", { name: /^Keep counts/ }).click();
  await click("Run");
  await waitForText("Materialized views (1)");

  await page.getByRole("link", { name: "Running queries" }).click();
  await queryRow("MINE").getByRole("button", { name: "Pause" }).waitFor();
  await queryRow("RIDES_COPY").waitFor();
  ensure(await queryRow("RIDES_COPY").getByRole("button").count() === 0, "another user's query should have no action");

  // The server must refuse the action too.
  const foreignId = await queryRow("RIDES_COPY").getByRole("link", { name: /_RIDES_COPY_/ }).textContent();
  const pause = { headers: { "X-Thalweg-Console": "1" }, data: { statement: `PAUSE \`${foreignId}\`` } };
  const refusal = await (await page.request.post(`http://${settings.console}/api/sql`, pause)).text();
  ensure(/ALTER/i.test(refusal), `pausing another user's query should need ALTER: ${refusal}`);
  ensure(await queryRow("SALARIES_COPY").count() === 0 && !shell("SHOW QUERIES").includes("PAUSED"), "the ACLs should apply to queries");

  await click("Log out");
  await logIn("admin", "a:dmin");
  await queryRow("MINE").getByRole("button", { name: "Pause" }).click();
  await confirm("Pause", "will stop updating");
  await queryRow("MINE").getByRole("button", { name: "Resume" }).click();
  await confirm("Resume", "will continue");
  thalweg(["acl", "deny", "alice", "read", "--topic", "rides"]);
  await queryRow("MINE").getByText("Failed").waitFor();
  await page.getByRole("alert").getByText(/rides/).waitFor();
  await check("sql-failed-query");

  await page.getByRole("link", { name: "Lineage", exact: true }).click();
  const failed = page.locator(".lineage-node.query", { hasText: "_MINE_" }).filter({ hasText: "Failed" });
  await failed.getByText(/not authorized/).waitFor();
  await check("a failed query in the lineage");

  await open(settings.console, "/access/audit?text=alice+PAUSE");
  for (const result of ["Submitted", "Denied"]) await page.getByRole("row", { name: new RegExp(`${result}.*${foreignId}`) }).waitFor();
  ensure(!(await page.locator("tbody").getByText("Allowed").count()), "a refused statement should not be shown as allowed");
  await check("a refused statement in the audit log");
}

const FEATURES = [
  withoutServer, unreachableServer, statements, errorsWithMasking, completion, catalogAndExamples, liveResults, history, draft,
  runningQueries, views, brokenView, restrictedChanges, copiesWithMasking,
];
await run(...(process.argv[2] === "acls" ? [acls] : FEATURES));
