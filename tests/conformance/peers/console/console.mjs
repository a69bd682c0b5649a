// Browser test of the web console:
//   node console.mjs URL READ_ONLY_URL SECURED_URL THREE_NODE_URL ISSUER_URL
//
// tests/conformance/src/scenarios/console.rs reads this script's output. After `sees three nodes` and `sees two nodes`
// it kills one of three nodes, which the page must report. After `sees one node` it kills a cluster's only node, and
// the page must report stale data.

import { DEADLINE, allowFailedRequests, check, context, ensure, page, run, waitForText } from "./browser.mjs";
import { RECORD_PARTS } from "./records.mjs";

const [base, readOnly, secured, threeNodes, issuer] = process.argv.slice(2);

async function pages() {
  await page.goto(base);
  await waitForText("Needs attention");
  await waitForText(/and has no members/);
  await page.keyboard.press("/");
  await page.keyboard.type("pric");
  await waitForText(/^group/, ".search-results");
  await page.keyboard.press("Enter");
  await waitForText(/Most lag: partition rides/);
  await page.goBack();

  await page.keyboard.press("g");
  await page.keyboard.press("t");
  await waitForText("orders-dlt");
  await page.keyboard.press("/");
  await page.keyboard.type("RID");
  await page.getByText("1 topic", { exact: true }).waitFor();
  await waitForText("pricing");
  await page.getByRole("link", { name: "rides" }).click();
  await waitForText(/^50 records, newest first; there may be more/);
  await check("topic");
}

async function records() {
  await page.goto(`${base}/topics/rides?in=where&find=value.ride+%3D+9007199254740995`);
  await waitForText(/^1 record,/);
  await page.locator("tbody button").first().click();
  await waitForText("9007199254740995", "aside pre");
  ensure(page.url().includes("open="), "the URL does not identify the open record");
  await page.keyboard.press("Escape");
  await page.locator("aside").waitFor({ state: "detached" });
  await page.locator("tbody button").first().click();
  await waitForText("9007199254740995", "aside pre");
  await check("record");
  await page.getByRole("button", { name: "Edit and produce" }).click();
  await page.getByRole("textbox", { name: "Value" }).fill('{"ride":9007199254740995,"city":"edited"}');
  await check("the editor");
  await page.getByRole("button", { name: "Produce", exact: true }).click();
  await waitForText(/^Produced to partition/, ".toasts");
  await page.goto(`${base}/topics/rides?in=value&find=edited`);
  await waitForText(/^1 record,/);

  await page.goto(`${base}/topics/orders-dlt`);
  await page.getByRole("button", { name: "Select all 4 dead letters" }).click();
  await page.getByRole("button", { name: "Redrive 4 dead letters" }).click();
  await waitForText("orders, partition 0", "dialog");
  await check("the redrive dialog");
  // The Spring record is older than the retention, so the dialog has suggested new timestamps.
  await page.getByLabel("Use the current time").uncheck();
  await page.getByRole("button", { name: "Redrive", exact: true }).click();
  await waitForText("4 records redriven", ".toasts");
  await page.goto(`${base}/topics/orders`);
  await waitForText("a lost order");
  const send = async (path) => (await context.request.get(`${base}/api/topics/orders/records${path}`)).text();
  const orders = (await send("")).split("\n").filter((line) => line.includes('"record"')).map((line) => JSON.parse(line).record);
  ensure(orders.map(({ partition }) => partition).sort().join() === "0,0,1,2,2", `unexpected records in orders: ${JSON.stringify(orders)}`);
  ensure(orders.find(({ partition }) => partition === 1).timestamp === 1700000000000, "the redriven Spring record does not have its original timestamp");
  for (const { partition, offset } of orders) {
    const { headers } = JSON.parse(await send(`/${partition}/${offset}`));
    ensure(headers.length === 1 && headers[0].name === "trace", `unexpected record headers: ${JSON.stringify(headers)}`);
  }
}

async function groups() {
  await page.goto(`${base}/groups`);
  await waitForText("pricing");
  await page.getByRole("link", { name: "pricing" }).click();
  await waitForText(/Most lag: partition rides/);
}

/** Tests password login. The user name stays in the form after a failed attempt. */
async function login() {
  allowFailedRequests();
  await page.goto(`${secured}/topics`);
  await page.getByLabel("Username").fill("alice");
  await page.getByLabel("Password").fill("wrong");
  await page.keyboard.press("Enter");
  await waitForText(/invalid username or password/);
  await page.getByLabel("Password").fill("ali");
  await page.keyboard.press("Enter");
  await waitForText("0 topics");
  await page.goto(`${secured}/access`);
  await waitForText("You are not allowed to view users");
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByLabel("Username").waitFor();
  await check("the login");
  await page.getByLabel("Username").fill("admin");
  await page.getByLabel("Password").fill("a:dmin");
  await page.keyboard.press("Enter");
  // The audit log lists alice's denied requests.
  await page.getByRole("link", { name: "Audit log" }).click();
  await page.getByLabel("Filter the audit log").fill("alice");
  await waitForText("Denied", "tbody");
  await check("access with users");
}

/** Tests single sign-on: the identity provider authenticates the user, and the console refreshes the token. */
async function singleSignOn() {
  allowFailedRequests();
  await context.clearCookies();
  await page.goto(`${secured}/groups?find=a`);
  await page.getByRole("link", { name: "Log in with SSO" }).click();
  await waitForText("0 groups");
  await page.getByText("carol", { exact: true }).waitFor();
  ensure(page.url() === `${secured}/groups?find=a`, `login redirected to ${page.url()}`);
  await page.goto(`${secured}/topics`);
  await waitForText("0 topics");
  const renewals = await (await context.request.get(`${issuer}/renewals`)).json();
  ensure(renewals > 0, "the expiring token was not refreshed");
  // A callback with another browser's authorization code must be rejected.
  const forged = await context.request.get(`${secured}/api/login/done?state=other&code=other`);
  ensure(forged.status() === 403, `another browser's login was not rejected: status ${forged.status()}`);
}

/** Tests that cross-site requests and requests without the console's header are rejected. */
async function crossSiteRequests() {
  const send = (headers) => context.request.post(`${base}/api/topics`, { headers, data: { name: "forged" } });
  ensure((await send({})).status() === 403, "a request without the console header was not rejected");
  ensure((await send({ "X-Thalweg-Console": "1", "Sec-Fetch-Site": "cross-site" })).status() === 403, "a cross-site request was not rejected");
  ensure((await send({ "X-Thalweg-Console": "1" })).status() === 200, "a same-origin request was rejected");
  const policy = (await context.request.get(base)).headers()["content-security-policy"];
  ensure(policy?.includes("default-src 'none'"), `unexpected content security policy: ${policy}`);
}

/** Tests read-only mode and masking. The node's own console, which has neither, is the control. */
async function readOnlyAndMasking() {
  const result = async (consoleUrl, query) => (await context.request.get(`${consoleUrl}/api/topics/rides/records?${query}`)).text();
  for (const [consoleUrl, isUnrestricted] of [[base, true], [readOnly, false]]) {
    const first = await result(consoleUrl, "limit=5");
    ensure(first.includes("driver") && first.includes("(hidden)") !== isUnrestricted, `incorrect masking at ${consoleUrl}: ${first}`);
    ensure((await result(consoleUrl, "text=Kofi")).includes('"record"') === isUnrestricted, `incorrect masking in a search at ${consoleUrl}`);
    const file = await (await context.request.get(`${consoleUrl}/api/topics/rides/download`)).text();
    ensure(file.includes("Kofi") === isUnrestricted, `incorrect masking in a download from ${consoleUrl}`);
    const change = await context.request.post(`${consoleUrl}/api/topics`, { headers: { "X-Thalweg-Console": "1" }, data: { name: "made" } });
    ensure(change.status() === (isUnrestricted ? 200 : 403), `${consoleUrl} responded to a write request with status ${change.status()}`);
  }
}

/** Tests that an open page reports the failure of one of three nodes. */
async function nodeFailure() {
  await page.goto(threeNodes);
  await page.locator(".stat", { hasText: "Brokers online" }).getByText("3 of 3", { exact: true }).waitFor();
  allowFailedRequests();
  console.log("sees three nodes");
  await page.getByText(/broker 3 is offline/).first().waitFor({ timeout: 2 * DEADLINE });
  await check("cluster with an offline node");
  await page.locator(".problems code", { hasText: "thalweg cluster drain 3" }).waitFor();
  await page.goto(`${threeNodes}/cluster/configs?broker=3`);
  await waitForText("Broker 3 is offline.");

  // Without a majority of the controllers, the second dead broker is never fenced.
  console.log("sees two nodes");
  await page.goto(`${threeNodes}/cluster`);
  await waitForText("1 of 3");
}

async function staleData() {
  await page.goto(readOnly);
  await waitForText("Brokers online");
  allowFailedRequests();
  console.log("sees one node");
  await page.getByText(/^Last updated at/).waitFor({ timeout: 2 * DEADLINE });
}

await run(pages, records, ...RECORD_PARTS, groups, crossSiteRequests, readOnlyAndMasking, login, singleSignOn,
  nodeFailure, staleData);
