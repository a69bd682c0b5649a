// Tests the lineage graph with running SQL queries: node lineage-sql.mjs THALWEG BROKER URL

import { execFileSync } from "node:child_process";
import { DEADLINE, check, click, context, ensure, page, run, waitForText } from "./browser.mjs";

const [binary, broker, base] = process.argv.slice(2);
const cli = (...args) => execFileSync(binary, [...args, "-b", broker], { timeout: 3 * DEADLINE }).toString();
const edge = (from, to) => page.locator(`.edge[data-key^="${from}"][data-key*="> ${to}"]`).first().waitFor({ state: "attached" });
const node = (prefix) => page.locator(`.lineage-node[data-key^="${prefix}"]`);

const STATEMENTS = `
  CREATE STREAM orders (id INT KEY, customer STRING, price DOUBLE) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON', PARTITIONS = 1);
  INSERT INTO orders VALUES (1, 'ann', 31);
  CREATE STREAM large WITH (KAFKA_TOPIC = 'large-orders') AS SELECT * FROM orders WHERE price > 10;
  CREATE TABLE spent WITH (KAFKA_TOPIC = 'spend-by-customer') AS SELECT customer, SUM(price) AS total FROM orders GROUP BY customer;`;

async function createData() {
  const url = `${base}/api/sql/queries`;
  for (const started = Date.now(); ;) {
    const response = await context.request.get(url, { timeout: DEADLINE });
    if (response.ok() && (await response.json()).has_server) break;
    ensure(Date.now() - started < 2 * DEADLINE, `the SQL server did not start: ${await response.text()}`);
    await page.waitForTimeout(500);
  }
  cli("sql", "-e", STATEMENTS);
  for (const [group, topic] of [["billing", "orders"], ["fraud-review", "large-orders"], ["loyalty", "spend-by-customer"]]) {
    cli("group", "reset-offsets", group, "--topic", topic, "--to-earliest", "--execute");
  }
}

async function queries() {
  await page.goto(`${base}/lineage`);
  await edge("topic:orders", "query:CSAS_LARGE");
  await edge("query:CSAS_LARGE", "topic:large-orders");
  await edge("topic:spend-by-customer", "group:loyalty");
  await node("query:CTAS_SPENT").getByText("Running").waitFor();
  await node("query:CTAS_SPENT").getByText(/^Lag /).waitFor();
  ensure(!(await node("group:sql-").count()), "a query's consumer group has its own node");
  ensure(!(await page.locator(".lineage-node", { hasText: "changelog" }).count()), "an internal topic is shown by default");
  await check("lineage");
  await click("Focus on large-orders");
  await node("query:CTAS_SPENT").waitFor({ state: "detached" });
  await edge("topic:orders", "query:CSAS_LARGE");
  await edge("topic:large-orders", "group:fraud-review");
  await click("Clear focus");
  await page.getByLabel("Show internal topics").check();
  await edge("query:CTAS_SPENT", "topic:sql-CTAS_SPENT");
  await check("internal topics in the lineage");
  await node("query:CSAS_LARGE").getByRole("link").click();
  await waitForText(/CREATE STREAM large/i);
}

async function topicList() {
  await page.goto(`${base}/topics`);
  await waitForText("spend-by-customer");
  const names = await page.locator("tbody a.row").allInnerTexts();
  ensure(!names.some((name) => /^_|-changelog$|-repartition$/.test(name)), `the list shows internal topics: ${names}`);
}

await run(createData, queries, topicList);
