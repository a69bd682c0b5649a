// Tests the overview and the group page: node overview.mjs BINARY BOOTSTRAP thalweg|kafka URL READ_ONLY_URL SECURED_URL

import { execFileSync, spawn } from "node:child_process";
import {
  DEADLINE, allowFailedRequests, check, click, context, ensure, ensureOffers, page, run, waitForText,
} from "./browser.mjs";

const [binary, bootstrap, target, base, readOnly, secured] = process.argv.slice(2);
const isKafka = target === "kafka";
const RECORDS = 5000;
const HOUR_MS = 3_600_000;

const thalweg = (command, input) => execFileSync(binary, [...command.split(" "), "-b", bootstrap], { input, timeout: DEADLINE, maxBuffer: 1 << 26, stdio: "pipe" }).toString();
const setOffset = (group, topic, offset) => thalweg(`group reset-offsets ${group} --topic ${topic} --to-offset ${offset} --execute`);
const api = async (url, options) => (await context.request.get(url, options)).json();
const committed = async (group) => (await api(`${base}/api/groups/${group}`)).lag.partitions[0].committed;
const waitForFigure = (label, value) => page.locator(".stat", { has: page.getByText(label, { exact: true }) }).locator("strong").getByText(value, { exact: true }).waitFor();
const basicAuth = (credentials) => ({ Authorization: `Basic ${btoa(credentials)}`, "X-Thalweg-Console": "1" });

/** Creates a group with a member that is three hours behind, a group without members, and one that is caught up. */
async function createGroups() {
  for (const topic of ["clicks", "idle", "payments", "traffic"]) thalweg(`topic create ${topic} --partitions 1`);
  const record = JSON.stringify({ value: "x".repeat(400), timestamp: Date.now() - 3 * HOUR_MS });
  thalweg("produce clicks --input json", `${record}\n`.repeat(RECORDS));
  thalweg("produce payments --transaction", "paid\n".repeat(10));
  setOffset("analytics", "clicks", 0);
  setOffset("billing", "payments", 4);
  // Only the transaction's marker follows this offset.
  setOffset("ledger", "payments", 10);
  // The member consumes another topic, so that the lag remains.
  const consumer = spawn(binary, ["consume", "idle", "--group", "analytics", "--follow", "-b", bootstrap], { stdio: "ignore" });
  process.on("exit", () => consumer.kill("SIGKILL"));
  await page.goto(`${base}/groups/analytics`);
  await waitForFigure("Members", "1");
}

/** Produces and consumes records until the overview's history shows them. */
async function traffic() {
  await page.goto(base);
  await waitForText("Needs attention");
  const deadline = Date.now() + 2 * DEADLINE;
  const nonzeroRates = isKafka ? /^Records: In [1-9]/ : /^Records: In [1-9].*, Out \(estimate\) [1-9]/;
  const rate = page.getByRole("img", { name: nonzeroRates });
  while (!(await rate.count())) {
    ensure(Date.now() < deadline, "the chart shows no traffic");
    thalweg("produce traffic", "a record\n".repeat(100));
    thalweg("consume traffic --from -100");
    // Selecting a time range loads the data now, instead of at the next poll.
    await click("15m");
    await rate.waitFor({ timeout: 2000 }).catch(() => "Produce again.");
  }
  if (isKafka) return waitForText(/Apache Kafka reports neither history/);
  const { history } = await api(`${base}/api/overview`);
  for (const [name, values] of Object.entries(history)) ensure(name === "lag" || values.some((value) => value > 0), `the history has no ${name}`);
  await page.reload();
  await page.locator("time-chart[aria-label^='Throughput']").waitFor();
  await waitForText(/^Thalweg \d/);
}

async function overview() {
  await waitForText(/analytics has a lag of .* records \(3 h \d+ min behind\)/, ".problems");
  await waitForText(/billing has a lag of (6|up to 7) records .* and has no members/, ".problems");
  ensure(!(await page.locator(".problems").innerText()).includes("ledger"), "a transaction marker counts as lag");
  await waitForFigure("Brokers online", "1 of 1");
  const first = await page.getByRole("region", { name: "Groups with the most lag" }).getByRole("link").first().innerText();
  ensure(first === "analytics", `the group with the most lag is ${first}`);
  await check(`overview-${target}`);
  await Promise.all([page.waitForResponse(/api\/overview\?since=86400000/), click("24h")]);
  ensure(page.url().endsWith("?period=24h"), `the URL lacks the time range: ${page.url()}`);
  await page.keyboard.press("/");
  await page.keyboard.type("analy");
  await waitForText(/^group/, ".search-results");
  await page.keyboard.press("Enter");
  await waitForText(/Most lag: partition clicks-0 \(no consumer assigned/);
  await waitForText("idle 0");
  await waitForText(isKafka ? "Rebalance history is unavailable" : /1 member, took/);
  ensure(await page.getByRole("button", { name: "Reset offsets" }).isDisabled(), "a group with members offers a reset");
  await check(`group-${target}`);
}

async function readOnlyMode() {
  await page.goto(`${readOnly}/groups/ledger`);
  await waitForText("read-only", "header.side");
  await waitForFigure("Lag", "0");
  await waitForText("Caught up");
  ensure((await page.getByRole("button", { name: /Reset offsets|Delete/ }).count()) === 0, "a read-only console offers changes");
  const response = await context.request.delete(`${readOnly}/api/groups/ledger`, { headers: { "X-Thalweg-Console": "1" } });
  ensure(response.status() === 403, `a read-only console responded to a deletion with ${response.status()}`);
}

/** Opens the reset dialog, and submits it for review with the Enter key. */
async function reviewReset(mode, value, topics = "") {
  await click("Reset offsets");
  await page.getByRole("combobox", { name: "Reset to" }).selectOption(mode);
  if (value) await page.locator(`input[data-key=${mode}]`).fill(value);
  await page.locator("input[name=topics]").fill(topics);
  await page.keyboard.press("Enter");
}

/** Tests previews for a group whose name browsers would take for a parent directory. */
async function resetPreviews() {
  allowFailedRequests();
  setOffset("..", "payments", 4);
  await page.goto(`${base}/groups`);
  await page.getByRole("link", { name: "..", exact: true }).click();
  await waitForText(/Most lag: partition payments-0/);

  for (const [mode, value, topics, expected] of [
    ["group", "misspelled", "", /group misspelled does not exist/],
    ["ago", "99999999", "", /up to 4 records will be consumed again/],
    ["latest", null, "clicks", /and 5,000 skipped/],
  ]) {
    await reviewReset(mode, value, topics);
    await waitForText(expected, "dialog");
    await page.locator("dialog :focus").filter({ visible: true }).waitFor();
    await click("Cancel");
    await page.locator("dialog").waitFor({ state: "detached" });
  }
  thalweg("group delete ..");
}

/** Replaces the API's response, because a single node has no offline partition, and a block takes minutes. */
async function lagThatIsNotZero() {
  const real = await api(`${base}/api/groups/ledger`);
  const open = async (lag) => {
    const json = { ...real, lag: { ...real.lag, ...lag } };
    await page.route("**/api/groups/ledger?*", (route) => route.fulfill({ json }));
    await page.goto(`${base}/groups/ledger`);
  };
  await open({ status: "incomplete", unreachable: 1 });
  await waitForFigure("Lag", "≥ 0");
  await waitForFigure("Time lag", "–");
  await waitForText("Lag unknown");

  await open({ status: "blocked", in_transactions: 5005, trend: { state: "blocked", text: "has been blocked" } });
  await waitForText("The group has been blocked.");
  await page.getByRole("link", { name: "See the open transactions" }).waitFor();
  await page.unroute("**/api/groups/ledger?*");

  await page.goto(`${base}/groups`);
  await waitForText(/^Samples as of /);
}

async function resetAndDelete() {
  allowFailedRequests();
  await page.goto(`${base}/groups/billing`);
  await click("Reset offsets");
  await page.getByRole("combobox", { name: "Reset to" }).selectOption("offset");
  await page.locator("input[data-key=offset]").fill("2");
  // Edit the form while its plan is loading. The dialog must not show that plan.
  const editDuringReview = async (route) => {
    await page.locator("input[data-key=offset]").fill("1");
    await route.continue();
  };
  await page.route("**/plan", editDuringReview, { times: 1 });
  await Promise.all([page.waitForResponse("**/plan"), click("Review")]);
  await page.locator("dialog [data-key=submit][aria-disabled=false]").waitFor();
  ensure(!(await page.locator("dialog").innerText()).includes("will be reset"), "the dialog shows the plan for other values");
  await click("Review");
  await waitForText(/1 partition will be reset: up to 3 records will be consumed again/, "dialog");
  await check("the reset plan");
  ensure((await committed("billing")) === 4, "the preview changed the offset");
  await click("Reset offsets");
  await waitForText("Offsets were reset for 1 partition.");
  ensure((await committed("billing")) === 1, "the offset was not reset");

  // A commit during the preview must not be overwritten, because Undo would not restore it.
  await reviewReset("latest");
  await waitForText(/will be reset/, "dialog");
  setOffset("billing", "payments", 2);
  await click("Reset offsets");
  await waitForText(/has changed since the preview/, "dialog");
  await click("Back");
  await click("Review");
  await waitForText(/will be reset/, "dialog");
  await click("Reset offsets");
  await page.locator("dialog").waitFor({ state: "detached" });

  // Both resets can be undone after a reload.
  await page.reload();
  await click("Undo");
  await waitForText(/up to 9 records will be consumed again/, "dialog");
  await click("Restore offsets");
  await page.locator("dialog").waitFor({ state: "detached" });
  ensure((await committed("billing")) === 2, "the offset from before the second reset was not restored");
  await click("Undo");
  await waitForText("The group has committed other offsets since the reset.", "dialog");
  await waitForText(/and 2 skipped/, "dialog");
  await click("Restore offsets");
  await page.locator("dialog").waitFor({ state: "detached" });
  await waitForText("The previous offsets were restored.", ".toasts");
  ensure((await committed("billing")) === 4, "the offset was not restored");

  await click("Delete");
  await waitForText(/committed offsets in 1 partition will be deleted/, "dialog");
  await page.getByLabel("Type billing to confirm").fill("billing");
  await check("the group deletion");
  await click("Delete group");
  await waitForText("Deleted group billing.", ".toasts");
  ensure(!thalweg("group list").includes("billing"), "the group still exists");
}

/** Tests that deleting one of a share group's offsets, as undoing a reset may, keeps the topic's other offsets. */
async function shareGroupOffsets() {
  // This Kafka broker is not configured for share groups.
  if (isKafka) return;
  thalweg("topic create jobs --partitions 2");
  thalweg("produce jobs --partition 0", "job\n".repeat(3));
  thalweg("config set --group workers share.auto.offset.reset=earliest");
  thalweg("consume jobs --share workers --count 1");
  const post = async (action, data) => {
    const response = await context.request.post(`${base}/api/groups/workers/${action}`, { headers: { "X-Thalweg-Console": "1" }, data });
    ensure(response.ok(), `${action} failed: ${await response.text()}`);
    return response.json();
  };
  await post("offsets", { offsets: [{ topic: "jobs", partition: 0, to: 2 }, { topic: "jobs", partition: 1, to: 0 }] });
  await post("offsets", { offsets: [{ topic: "jobs", partition: 1, to: null }] });
  const offsets = JSON.stringify((await post("plan", { to: "latest", topics: ["jobs"] })).moves.map((move) => move.from));
  ensure(offsets === "[2,null]", `the share group's offsets are ${offsets}`);
}

/** Tests that the history needs Describe on the cluster, and that group changes need the user's own permissions. */
async function permissions() {
  allowFailedRequests();
  const [admin, alice] = ["admin:a:dmin", "alice:ali"].map((credentials) => ({ headers: basicAuth(credentials) }));
  ensure((await api(`${secured}/api/overview`, admin)).history, "the administrator gets no history");
  ensure((await api(`${secured}/api/overview`, alice)).history === null, "a user without permissions gets the history");
  await context.request.post(`${secured}/api/topics`, { ...admin, data: { name: "orders" } });
  const data = { offsets: [{ topic: "orders", partition: 0, to: 0 }] };
  const responses = [
    await context.request.post(`${secured}/api/groups/shipping/offsets`, { ...alice, data }),
    await context.request.delete(`${secured}/api/groups/shipping`, alice),
  ];
  for (const response of responses) ensure(response.status() === 403, `${response.url()} returned ${response.status()} to a user without permissions`);
  ensure((await context.request.post(`${secured}/api/groups/shipping/offsets`, { ...admin, data })).ok(), "the administrator cannot reset offsets");

  const acl = { type: "GROUP", name: "shipping", pattern: "LITERAL", principal: "User:alice", host: "*" };
  const add = [{ ...acl, operation: "READ", permission: "ALLOW" }];
  await context.request.post(`${secured}/api/access/acls`, { ...admin, data: { add } });

  await page.goto(secured);
  await page.getByLabel("Username").fill("alice");
  await page.getByLabel("Password").fill("ali");
  await click("Log in");
  await waitForText(/requires the Describe permission on the cluster/);
  await waitForText("Only some checks could run.");
  const misleading = page.getByText(/No problems found|Not enough history|Fullest disk/);
  ensure(!(await misleading.count()), "the overview shows what it was not allowed to check");
  await check("the overview without permissions");
  await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name: "Cluster" }).click();
  await waitForText("Health checks, disks and controllers require the Describe permission");

  await page.goto(`${secured}/groups/shipping`);
  await ensureOffers("Reset offsets", /Delete/);

  // A session takes precedence over the Authorization header.
  await context.clearCookies();
  const deletion = await context.request.delete(`${secured}/api/groups/shipping`, admin);
  ensure(deletion.ok(), "the administrator cannot delete the group");
}

await run(
  createGroups, traffic, overview, readOnlyMode, lagThatIsNotZero, resetPreviews, resetAndDelete, shareGroupOffsets,
  permissions);
