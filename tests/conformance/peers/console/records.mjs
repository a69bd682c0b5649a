// The parts of console.mjs that test searching, producing, redriving and deleting records.

import { allowFailedRequests, check, click, context, ensure, eventually, page, waitForText } from "./browser.mjs";

const [base] = process.argv.slice(2);
const HOUR_MS = 3_600_000;
/** A whole second, because the form has no finer times. */
const NOW_MS = Math.floor(Date.now() / 1000) * 1000;

async function post(path, data) {
  const headers = { "X-Thalweg-Console": "1" };
  const response = await context.request.post(`${base}/api/topics${path}`, { headers, data });
  ensure(response.ok(), `${path}: ${await response.text()}`);
  return response.json();
}

const createTopic = (name, partitions, configs = {}) => post("", { name, partitions, configs });
const produce = (topic, text, fields = {}) => post(`/${topic}/records`, { value: { text }, ...fields });
const parseLines = (text) => text.split("\n").filter(Boolean).map((line) => JSON.parse(line));
const getLines = async (path) => parseLines(await (await context.request.get(`${base}/api/topics${path}`)).text());
const download = (topic, query = "") => getLines(`/${topic}/download?${query}`);
const hoursAgo = (hours) => NOW_MS - hours * HOUR_MS;
const textbox = (name) => page.getByRole("textbox", { name, exact: true });

function ensureValues(records, expected) {
  const values = records.map(({ value }) => value?.text ?? value).sort().join();
  ensure(values === expected, `expected the values ${expected}, not ${values}`);
}

async function searchFor(text) {
  await page.getByRole("searchbox", { name: "Search text" }).fill(text);
  await page.getByRole("search").getByRole("button", { name: "Search", exact: true }).click();
}

async function timeRanges() {
  await createTopic("clocks", 1);
  const ages = { ahead: 1, a: 9, early: 20, b: 6, after: 2, late: 8, last: 1 };
  for (const [text, hours] of Object.entries(ages)) await produce("clocks", text, { timestamp: hoursAgo(hours) });

  const [from, to] = [hoursAgo(9), hoursAgo(2)];
  const search = async (query) => (await getLines(`/clocks/records?${query}`)).flatMap(({ record }) => record ?? []);
  ensureValues(await search(`from=${from}&to=${to}`), "a,b,late");
  ensureValues(await download("clocks", `from=${from}&to=${to}`), "a,b,late");
  ensureValues(await search(`from=${from}&limit=3`), "after,ahead,last");

  await page.goto(`${base}/topics/clocks?since=between&after=${from}&before=${to}`);
  await waitForText(/^3 records, newest first$/);
  await waitForText(/^From \(.+\)$/);
  await check("a time range");

  // The link must include text that was typed but not submitted.
  await page.getByRole("searchbox", { name: "Search text" }).fill("late");
  const link = page.getByRole("link", { name: "JSON lines" });
  const [file] = await Promise.all([page.waitForEvent("download"), link.click()]);
  ensureValues(parseLines(await (await context.request.get(file.url())).text()), "late");
}

async function searchesForText() {
  await createTopic("people", 1);
  const headers = [{ name: "trace", value: { text: "t19999" } }];
  await produce("people", String.raw`{"name": "M\u00fcller", "error": "size > limit"}`, { headers });

  for (const query of ["find=Müller", "find=size > limit", "in=header&find=t19999"]) {
    await page.goto(`${base}/topics/people?${query}`);
    await waitForText('"Müller"', "tbody");
  }
}

async function tailFollowsAddedPartitions() {
  await page.goto(`${base}/topics/people`);
  await Promise.all([page.waitForResponse(/follow=true/), click("Live tail")]);
  await post("/people/partitions", { count: 2 });
  await eventually("the added partition accepts a record", () => produce("people", "added", { partition: 1 }));
  await waitForText("added", "tbody");
}

async function produceForm() {
  // The hash of the key selects partition 1.
  await createTopic("profiles", 3, { "cleanup.policy": "compact" });
  await produce("profiles", "personal", { key: { text: "a" }, partition: 2 });
  await page.goto(`${base}/topics/profiles?open=2:0`);
  await click("Delete key");
  await click("Produce");
  await waitForText("Produced to partition 2 of profiles", ".toasts");

  await createTopic("notes", 1);
  await page.goto(`${base}/topics/notes`);
  await click("Produce record");
  await textbox("Key").fill("erased");
  await textbox("Key").fill("");
  await click("Add header");
  await click("Produce");
  await waitForText("Produced to partition 0 of notes", ".toasts");
  const [note] = await download("notes");
  ensure(note.key === null && note.headers.length === 0, `unexpected record: ${JSON.stringify(note)}`);
}

async function redriveSendsEachRecordOnce() {
  allowFailedRequests();
  await createTopic("jobs", 1, { "retention.ms": "1d" });
  await createTopic("jobs-dlt", 1);
  const headers = [{ name: "__streams.errors.topic", value: { text: "jobs" } }];
  for (const text of ["boom 1", "boom 2", "poison"]) {
    await produce("jobs-dlt", text, { headers, timestamp: hoursAgo(48) });
  }

  await page.goto(`${base}/topics/jobs-dlt`);
  await click("Select all 3 dead letters");
  await searchFor("boom");
  await click("Redrive 2 dead letters");
  await waitForText("2 records are older than the source topic's retention", "dialog");

  // The server handles the first request, but its response is lost.
  await page.route("**/redrive", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await click("Redrive");
  await waitForText("cannot reach the console server", "dialog");
  await click("Redrive");
  await waitForText("the record was already redriven", "dialog");
  ensureValues(await download("jobs", `from=${NOW_MS}`), "boom 1,boom 2");

  await page.goto(`${base}/topics/jobs-dlt?open=0:0`);
  await waitForText("redriven", "tbody");
  await click("Redrive");
  await page.getByLabel("Also send the 1 record that was already redriven").check();
  await click("Redrive");
  await waitForText("1 record redriven", ".toasts");
  ensureValues(await download("jobs"), "boom 1,boom 1,boom 2");
}

async function deletesOldRecords() {
  await createTopic("history", 2);
  const records = [["old", 0, 72], ["new", 0, 1], ["older", 1, 96]];
  for (const [text, partition, hours] of records) {
    await produce("history", text, { partition, timestamp: hoursAgo(hours) });
  }

  await page.goto(`${base}/topics/history`);
  await click("Delete old records");
  await page.getByLabel(/^Time \(/).fill(new Date(hoursAgo(36)).toISOString().slice(0, 16));
  await click("Review");
  await waitForText("About 2 of 3 records", "dialog");
  await check("the deletion of old records");
  ensureValues(await download("history"), "new,old,older");

  await produce("history", "unreviewed", { partition: 1, timestamp: hoursAgo(96) });
  await page.getByLabel("Type history to confirm").fill("history");
  await click("Delete");
  await waitForText("Deleted old records in 2 partitions", ".toasts");
  ensureValues(await download("history"), "new,unreviewed");
}

async function longTopicName() {
  const name = "company.production.eu-central.billing-service.customer-invoice-line-items.changes.v12";
  await createTopic(name, 1);

  await page.goto(`${base}/topics?find=company`);
  const { height } = await page.getByRole("link", { name: /^company/ }).boundingBox();
  ensure(height < 70, `the name takes more than three lines: ${height} px`);
}

async function missingTopic() {
  allowFailedRequests();
  await page.goto(`${base}/topics/absent`);
  await waitForText("This topic does not exist");
  ensure(!(await page.getByRole("search").count()), "a missing topic has a search form");
}

export const RECORD_PARTS = [
  timeRanges, searchesForText, tailFollowsAddedPartitions, produceForm, redriveSendsEachRecordOnce, deletesOldRecords,
  longTopicName, missingTopic,
];
