// Browser test of the Security and Transactions pages:
//   node security.mjs CONSOLE READ_ONLY_CONSOLE BROKER THALWEG_BINARY ADMIN_CONFIG thalweg|kafka

import { execFile, spawn } from "node:child_process";
import { appendFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { promisify } from "node:util";
import { DEADLINE, allowFailedRequests, check, click, context, ensure, page, run, waitForText } from "./browser.mjs";
import { writeHangingTransaction } from "./hanging.mjs";

const [base, readOnly] = process.argv.slice(2, 4).map((address) => `http://${address}`);
const [broker, binary, adminConfig, kind] = process.argv.slice(4);
const dialog = page.locator("dialog[open]");
const row = (...texts) => texts.reduce((rows, hasText) => rows.filter({ hasText }), page.locator("main .scroller tbody tr"));
const clickInRow = (name, ...texts) => row(...texts).getByRole("button", { name, exact: true }).click();
const tab = (name) => page.getByRole("navigation", { name: "Security" }).getByRole("link", { name }).click();
const toast = (text) => waitForText(text, ".toasts");

const cliArgs = (line, config = adminConfig) => [...line.split(" "), "-b", broker, "--command-config", config];
const cli = async (line, config) => (await promisify(execFile)(binary, cliArgs(line, config))).stdout;

async function eventually(description, condition) {
  const deadline = Date.now() + DEADLINE;
  while (!(await condition())) ensure(Date.now() < deadline, `timed out: ${description}`);
}

const awaitOutput = (line, pattern, isPresent = true) => eventually(`${line}: ${pattern}`, async () => pattern.test(await cli(line)) === isPresent);

async function api(user, method, url, data) {
  const headers = { "X-Thalweg-Console": "1", "Content-Type": "application/json", Authorization: `Basic ${btoa(user)}` };
  return fetch(url, { method, headers, body: JSON.stringify(data) });
}

async function fill(fields) {
  for (const [label, value] of Object.entries(fields)) {
    const control = dialog.getByRole("combobox", { name: label, exact: true }).and(page.locator("select")).or(dialog.getByLabel(label, { exact: true }));
    await ((await control.evaluate((node) => node.nodeName)) === "SELECT" ? control.selectOption(value) : control.fill(value));
  }
}

async function confirm(action, message) {
  await dialog.getByRole("button", { name: action, exact: true }).click();
  await toast(message);
  await dialog.waitFor({ state: "detached" });
}

async function logIn(url, user, password) {
  allowFailedRequests();
  await context.clearCookies();
  await page.goto(url);
  await page.getByLabel("Username").fill(user);
  await page.getByLabel("Password").fill(password);
  await click("Log in");
  await page.getByRole("button", { name: "Log out" }).waitFor();
}

function awaitLogin(user, password, isAccepted) {
  const jaas = `org.apache.kafka.common.security.scram.ScramLoginModule required username="${user}" password="${password}";`;
  writeFileSync(`${adminConfig}.user`, `security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=${jaas}\n`);
  const attempt = () => cli("topic list", `${adminConfig}.user`).then(() => true, () => false);
  return eventually(`login of ${user} is ${isAccepted}`, async () => (await attempt()) === isAccepted);
}

async function users() {
  await logIn(`${base}/access`, "admin", "adm");
  await waitForText("No users");
  await click("Create user");
  await fill({ Name: "billing" });
  await click("Create");
  const password = await page.getByLabel("Generated password").inputValue();
  await row("billing").waitFor();
  ensure(await dialog.evaluate((node) => node.matches(":modal")), "the dialog stopped being modal when the list loaded");
  await check("the generated password");
  await click("Done");
  await awaitLogin("billing", password, true);
  await clickInRow("Change password", "billing");
  await fill({ Password: "typed", "SCRAM mechanisms": "SCRAM-SHA-512" });
  await confirm("Change password", "Changed the password of billing.");
  await awaitLogin("billing", "typed", true);
  await awaitLogin("billing", password, false);
  await awaitOutput("user list", /SCRAM-SHA-256/, false);
  await click("Create user");
  await fill({ Name: "billing" });
  await click("Create");
  await waitForText("user billing already exists");
  await fill({ Name: "analytics", Password: "secret" });
  await confirm("Create", "Created user analytics.");
}

async function acls() {
  await page.goto(`${base}/access/acls`);
  await waitForText("No ACLs");
  await click("Create ACL");
  await fill({ Principal: "billing", Topic: "orders.*", Group: "billing" });
  await check("the ACL form");
  await click("Review");
  await waitForText('This adds the first ACL for topics that start with "orders.", group "billing"');
  await check("the ACL review");
  await confirm("Create", "Created 2 ACLs.");
  await click("Create ACL");
  await fill({ Principal: "analytics", Host: "gateway", Permission: "DENY", Role: "custom", Resource: "payroll" });
  for (const name of ["Read", "Write"]) await dialog.getByLabel(name, { exact: true }).check();
  allowFailedRequests();
  await click("Review");
  await waitForText("brokers do not resolve the host name gateway");
  await fill({ Principal: "user:analytics", Host: "*" });
  await click("Review");
  await waitForText("write `User:analytics`");
  await fill({ Principal: "analytcs" });
  await click("Review");
  await waitForText("User:analytcs has no SCRAM password");
  await click("Back");
  await fill({ Principal: "analytics" });
  await click("Review");
  await dialog.getByRole("button", { name: "Create", exact: true }).click();
  await clickInRow("Edit ACL", "analytics", "Write");
  await fill({ Host: "10.0.0.7" });
  await click("Review");
  await waitForText("ACLs to delete");
  await confirm("Save", "Saved the ACL.");
  await row("analytics", "Write", "any").waitFor({ state: "detached" });
  await row("analytics", "Write", "10.0.0.7").waitFor();
  await cli("acl allow analytics observe --whole-cluster");
  await page.reload();
  await row("Describe configs").waitFor();
  await check("security-acls");
  const firstHeading = await page.getByRole("columnheader").first().innerText();
  ensure(/permission/i.test(firstHeading), `a phone shows the column ${firstHeading} first`);
  await clickInRow("Delete ACL", "Group");
  await waitForText('This removes the last ACL for group "billing"');
  await confirm("Delete", "Deleted the ACL.");
  await page.getByLabel("Filter by principal").selectOption("User:billing");
  await waitForText(/^1 ACL$/);
  await row("orders.", "prefix").waitFor();

  await tab("Check access");
  await page.getByLabel("Principal").fill("billing");
  await page.getByLabel("Resource name").fill("orders.eu");
  await click("Check");
  await waitForText("User:billing is allowed to READ TOPIC:orders.eu");
  await check("security-check");
  await page.getByLabel("Principal").fill("analytics");
  await click("Check");
  await waitForText("the resource has ACLs, but none allows the operation");
}

async function quotas() {
  await page.goto(`${base}/access/quotas`);
  await waitForText("No quotas");
  await click("Create quota");
  allowFailedRequests();
  for (const [name, reason] of [["*", "is not a wildcard"], ["User:billing", "write `billing`"]]) {
    await fill({ User: name, "Produce rate": "1" });
    await click("Review");
    await waitForText(reason);
  }
  await click("Cancel");
  for (const fields of [
    { User: "billing", "Produce rate": "1.5", "Request time": "50" },
    { "Applies to": "user,client-id", User: "default", "Client ID": "backfill", "Consume rate": "20", "Consume rate unit": "MiB/s" },
    { "Applies to": "ip", "IP address": "10.0.0.7", Connections: "5" },
  ]) {
    await click("Create quota");
    await fill(fields);
    await click("Review");
    await confirm("Create", "Saved the quota.");
  }
  await awaitOutput("quota list", /producer_byte_rate +1500000/);
  await row("default", "backfill", "20 MiB/s").waitFor();
  await awaitOutput("quota list", /user default\b/);
  await row("10.0.0.7").waitFor();
  await check("security-quotas");
  await clickInRow("Edit quota", "billing");
  await fill({ "Request time": "" });
  await check("the quota form");
  await click("Review");
  await confirm("Save", "Saved the quota.");
  await awaitOutput("quota list", /request_percentage/, false);
  await clickInRow("Delete quota", "10.0.0.7");
  await confirm("Delete", "Deleted the quota.");
  await awaitOutput("quota list", /10\.0\.0\.7/, false);
  await awaitOutput("quota list", /producer_byte_rate +1500000/);
}

async function deleteUsers() {
  await page.goto(`${base}/access`);
  await row("billing").waitFor();
  await check("security-users");
  await clickInRow("Delete user", "billing");
  for (const option of [/1 ACL/, /quotas/]) await dialog.getByLabel(option).check();
  await click("Review");
  await waitForText("Quotas to delete");
  await check("the deletion of a user");
  await fill({ "Type billing to confirm": "billing" });
  await confirm("Delete", "Deleted user billing.");
  for (const list of ["user list", "acl list", "quota list"]) await awaitOutput(list, /billing/, false);
  await awaitOutput("acl list", /analytics/);
  await awaitOutput("quota list", /backfill/);

  // A browser removes this name from the path of a URL.
  await click("Create user");
  await fill({ Name: "..", Password: "dots" });
  await confirm("Create", "Created user ...");
  await clickInRow("Delete user", "..");
  await fill({ "Type .. to confirm": ".." });
  await confirm("Delete", "Deleted user ...");
}

async function transactions() {
  await cli("topic create payments --partitions 1");
  await cli("topic create ledger --partitions 1");
  const producer = spawn(binary, cliArgs("produce payments --transaction"), { stdio: ["pipe", "ignore", "ignore"] });
  process.on("exit", () => producer.kill("SIGKILL"));
  producer.stdin.write("uncommitted\n");
  const hanging = { user: "admin", password: "adm", topic: "ledger", producerId: 4242, timestamp: Date.now() - 3_600_000 };
  await eventually("the hanging write", async () => (await writeHangingTransaction(broker, hanging)) === 0);
  await awaitOutput("transaction list", /Ongoing/);
  await page.goto(`${base}/transactions?idle=0`);
  await row("Ongoing", "payments-0").waitFor();
  await row("ledger-0", "4242").waitFor();
  ensure((await row("payments-0").count()) === 1, "a healthy transaction is listed as hanging");
  await check("transactions");
  const [{ id, started_ms }] = (await (await api("admin:adm", "GET", `${base}/api/transactions`)).json()).transactions;
  const stale = await api("admin:adm", "POST", `${base}/api/transactions/abort`, { id, started_ms: started_ms - 1 });
  ensure(stale.status === 409, `the abort of an earlier transaction returned ${stale.status}`);
  await clickInRow("Abort", "payments-0");
  await waitForText("The producer is fenced");
  await check("the abort dialog");
  await confirm("Abort transaction", "Aborted the transaction of");
  await waitForText("No open transactions");
  await awaitOutput("transaction list", /Ongoing/, false);

  // A user who cannot see all transactional IDs cannot tell a hanging transaction from a healthy one.
  await cli("acl allow analytics describe --transactional-id *");
  await eventually("the denied search", async () => (await api("alice:ali", "GET", `${base}/api/transactions/hanging`)).status === 403);
  await clickInRow("Abort", "ledger-0");
  await fill({ "Type ledger-0 to confirm": "ledger-0" });
  await confirm("Abort transaction", "Aborted the hanging transaction in ledger-0.");
  await waitForText("No hanging transactions");
  await awaitOutput("transaction hanging", /no hanging transactions/);
}

async function restrictedAccess() {
  await logIn(`${base}/access`, "alice", "ali");
  for (const [name, text] of [["Users", "users"], ["ACLs", "ACLs"], ["Quotas", "quotas"]]) {
    await tab(name);
    await waitForText(`You are not allowed to view ${text}`);
  }
  await tab("Audit log");
  await waitForText(kind === "kafka" ? "No audit log" : "You are not allowed to view the audit log");
  await check("security without permission");
  const acl = { principal: "User:alice", host: "*", permission: "ALLOW", operation: "ALL", type: "TOPIC", name: "*", pattern: "LITERAL" };
  const changes = [["users", { name: "eve" }], ["acls", { add: [acl] }], ["quotas", { entity: { user: "a" }, values: { request_percentage: 1 } }]];
  for (const [user, url] of [["alice:ali", base], ["admin:adm", readOnly]]) {
    for (const [path, body] of changes) {
      const { status } = await api(user, "POST", `${url}/api/access/${path}`, body);
      ensure(status === 403, `${user} changed ${path} at ${url}: status ${status}`);
    }
  }
  await logIn(`${readOnly}/access/acls`, "admin", "adm");
  await row("analytics").first().waitFor();
  ensure((await page.getByRole("button", { name: /(Create|Edit|Delete) ACL/ }).count()) === 0, "a read-only console offers changes");
}

async function auditLog() {
  if (kind === "kafka") return;
  await cli("group reset-offsets reports --topic payments --to-earliest --execute");
  await api("admin:adm", "POST", `${base}/api/topics/payments/configs`, { "retention.ms": "86400000" });
  await logIn(`${base}/access/audit?kind=changes`, "admin", "adm");
  for (const change of [
    "created user billing with a SCRAM-SHA-256 password",
    "changed the SCRAM-SHA-512 password of user billing",
    "deleted the SCRAM-SHA-256 password of user billing",
    "created ACL DENY User:analytics from 10.0.0.7: WRITE on TOPIC:LITERAL:payroll",
    "deleted ACL ALLOW User:billing from *: READ on GROUP:LITERAL:billing",
    "set quota producer_byte_rate of user billing to 1500000",
    "removed quota connection_creation_rate of ip 10.0.0.7",
    "created topic payments",
    "set retention.ms of topic payments to 86400000",
    "set the offsets of group reports: payments-0 to 0",
    "a new producer for transactional ID thalweg-produce-",
    "abort the transaction of producer 4242 in ledger-0",
  ]) await row("User:admin", change).first().waitFor();
  await click("All");
  await row("Denied").first().waitFor();
  await check("security-audit");
  await click("Denied");
  await page.getByLabel("Filter the audit log").fill("CreateAcls");
  await waitForText(/^1 entry$/);
  await row("User:alice", "Denied", "ALTER CLUSTER").waitFor();
  await waitForText("This is the audit log of node ");
  ensure(!(await page.getByText("open the console of that node").count()), "this node is the active controller");

  // Newer entries must not hide older ones, even if one request cannot search them all.
  const noise = JSON.stringify({ principal: "User:noisy", allowed: false, reason: "x".repeat(1 << 20) });
  appendFileSync(`${dirname(adminConfig)}/audit.log`, `${noise}\n`.repeat(33));
  await page.goto(`${base}/access/audit?kind=changes&text=billing+password`);
  await waitForText("No matching entries in this part of the log");
  await click("Older entries");
  await row("created user billing").waitFor();
  writeFileSync(`${dirname(adminConfig)}/audit.log`, "");
}

async function partialAccess() {
  const read = (path) => api("alice:ali", "GET", `${base}/api/${path}`);
  await cli("acl allow analytics describe --group reports");
  await cli("acl allow alice describe --whole-cluster");
  await eventually("DESCRIBE on the cluster", async () => Array.isArray((await (await read("access")).json()).acls));
  if (kind !== "kafka") {
    ensure((await read("access/audit")).status === 403, "the audit log should require DESCRIBE_CONFIGS");
    await cli("acl allow alice describe-configs --whole-cluster");
    await eventually("the audit log", async () => (await read("access/audit")).ok);
  }
  const groups = await read("groups");
  ensure(groups.ok, `a group that the user may not describe failed the list: ${await groups.text()}`);

  const lists = async (path) => (await (await read(path)).text()).includes('"revoked"');
  await cli("topic create revoked");
  await eventually("the new topic", () => lists("topic-list"));
  const deny = { principal: "User:alice", host: "*", permission: "DENY", operation: "ALL", type: "TOPIC", name: "revoked", pattern: "LITERAL" };
  await api("admin:adm", "POST", `${base}/api/access/acls`, { add: [deny] });
  await eventually("the new ACL", async () => !(await lists("topics")));
  ensure(!(await lists("topic-list?cached=true")), "an ACL change should discard the snapshots of other users");
}

/** The list of topics must not fill the audit log with denials of its own requests. */
async function readerOfTopicList() {
  if (kind === "kafka") return;
  await cli("topic create read-only");
  await cli("acl allow alice read --topic read-only");
  const policy = async () => {
    const { rows } = await (await api("alice:ali", "GET", `${base}/api/topic-list?find=read-only`)).json();
    return rows[0]?.cleanup_policy;
  };
  const entries = async (text) => (await (await api("admin:adm", "GET", `${base}/api/access/audit?text=${text}`)).json()).lines;

  await eventually("the reader's ACL", async () => (await policy()) === null);
  // Lines are written in order, so this denial follows any that the list has caused.
  await api("alice:ali", "DELETE", `${base}/api/topics/read-only`, {});
  await eventually("the denied deletion", async () => (await entries("denied+DELETE+TOPIC:read-only")).length > 0);
  ensure((await entries("alice+DESCRIBE_CONFIGS+TOPIC:read-only")).length === 0, "the list has caused a denial");
}

async function ownPassword() {
  // The standalone console verifies logins with its own mechanism, PLAIN, which cannot log in a SCRAM user.
  if (kind === "kafka") return;
  await cli("acl allow analytics alter --whole-cluster");
  await logIn(`${base}/access`, "analytics", "secret");
  await clickInRow("Change password", "analytics");
  await dialog.getByLabel("Close the user's connections now").check();
  await click("Change password");
  const password = await page.getByLabel("Generated password").inputValue();
  await awaitLogin("analytics", password, true);

  const oldLogin = await api("", "POST", `${base}/api/session`, { user: "analytics", password: "secret" });
  ensure(oldLogin.status === 401, `a login with the old password returned ${oldLogin.status}`);

  await page.locator(".notice").getByText(/authentication/).waitFor();
  await check("the generated password after the session has ended");
  await click("Done");
  await waitForText("Your session has ended");
  await check("an ended session");
}

async function secondTab() {
  await logIn(`${base}/topics`, "alice", "ali");
  const other = await context.newPage();
  await other.goto(`${base}/topics`);
  await other.locator(".user", { hasText: "alice" }).waitFor();

  await click("Log out");
  await other.getByText("Your session has ended").waitFor();
  await page.getByLabel("Username").fill("admin");
  await page.getByLabel("Password").fill("adm");
  await click("Log in");
  await other.locator(".user", { hasText: "admin" }).waitFor();
  await other.close();
}

async function ownUser() {
  await logIn(`${base}/access`, "admin", "adm");
  await click("Create user");
  await fill({ Name: "admin", Password: "adm" });
  await confirm("Create", "Created user admin.");
  await clickInRow("Delete user", "admin");
  await waitForText("This is your own user");
}

await run(
  users, acls, quotas, deleteUsers, transactions, restrictedAccess, auditLog, partialAccess, readerOfTopicList, ownPassword,
  secondTab, ownUser,
);
