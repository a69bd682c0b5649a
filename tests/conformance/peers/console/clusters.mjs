// Tests a console for several clusters: node clusters.mjs CONSOLE

import { allowFailedRequests, check, click, context, ensure, page, run, waitForText } from "./browser.mjs";

const [base] = process.argv.slice(2);
const url = (cluster, path) => `${base}/clusters/${cluster}${path}`;
const status = async (address, options) => (await context.request.fetch(address, options)).status();
const topicLink = (name) => page.getByRole("link", { name, exact: true });

async function switchTo(cluster) {
  await page.getByRole("combobox", { name: "Cluster" }).selectOption(cluster);
  await page.waitForURL(`${url(cluster, "/")}*`);
}

async function ensureLinksStayIn(cluster) {
  const links = await page.locator("a[href^='/']").evaluateAll((all) => all.map((link) => link.getAttribute("href")));
  const others = links.filter((href) => !href.startsWith(`/clusters/${cluster}/`));
  ensure(links.length > 0 && !others.length, `links leave the cluster: ${others}`);
}

async function openCluster() {
  allowFailedRequests();
  await page.goto(`${base}/topics`);
  ensure(page.url() === url("legacy", "/topics"), `a URL without a cluster led to ${page.url()}`);
  await topicLink("clicks").waitFor();
  await ensureLinksStayIn("legacy");
  await check("clusters");
  await page.getByRole("searchbox").first().fill("scr");
  await page.waitForURL(url("legacy", "/topics?find=scr"));
  await topicLink("scratch").click();
  await page.waitForURL(url("legacy", "/topics/scratch"));
  await page.reload();
  await page.getByRole("button", { name: /^Delete/ }).first().click();
  await waitForText("Cluster legacy", "dialog");
  await check("dialog with a cluster");
  await click("Cancel");
  await ensureLinksStayIn("legacy");
  await page.getByRole("link", { name: "Connect", exact: true }).click();
  await waitForText("Kafka Connect is not configured");
  await check("connect-setup");
  await page.getByRole("link", { name: "Mirrors", exact: true }).click();
  await waitForText("This cluster cannot host mirrors");
}

async function passwordLogin() {
  allowFailedRequests();
  await page.goto(url("legacy", "/topics"));
  await switchTo("prod");
  await page.getByLabel("Username").fill("admin");
  await page.getByLabel("Password").fill("a:dmin");
  await check("login with clusters");
  await click("Log in");
  await topicLink("payments").waitFor();
  ensure(!(await topicLink("clicks").count()), "prod shows a topic of legacy");
  const [cookie, ...others] = await context.cookies();
  ensure(cookie.path === "/clusters/prod/" && !others.length, `the session cookie has the path ${cookie.path}`);
  const headers = { cookie: `${cookie.name}=${cookie.value}` };
  ensure((await fetch(url("prod", "/api/topics"), { headers })).ok, "the session is not valid for its own cluster");
  ensure((await fetch(url("sso", "/api/topics"), { headers })).status === 401, "the session is valid for another cluster");
}

async function singleSignOn() {
  allowFailedRequests();
  await page.goto(url("sso", "/groups?find=a"));
  await page.getByRole("link", { name: "Log in with SSO" }).click();
  await page.getByText("carol", { exact: true }).waitFor();
  ensure(page.url() === url("sso", "/groups?find=a"), `the login redirected to ${page.url()}`);
  await click("Log out");
  await page.getByRole("link", { name: "Log in with SSO" }).waitFor();
  await switchTo("prod");
  await page.locator(".account").getByText("admin", { exact: true }).waitFor();
}

async function separateSettings() {
  const remove = { method: "DELETE", headers: { "X-Thalweg-Console": "1" } };
  ensure(await status(url("archive", "/api/topics/scratch"), remove) === 403, "the read-only cluster did not reject a change");
  ensure(await status(url("legacy", "/api/topics/scratch"), remove) === 200, "the writable cluster rejected a change");
  for (const address of [`${base}/api/topics`, url("other", "/api/topics")]) ensure(await status(address) === 404, `${address} selects a cluster`);
}

async function unreachableCluster() {
  allowFailedRequests();
  await page.goto(url("offline", "/topics"));
  await page.locator(".notice .callout").waitFor();
  await check("unreachable cluster");
  await switchTo("legacy");
  await topicLink("clicks").waitFor();
}

await run(openCluster, passwordLogin, singleSignOn, separateSettings, unreachableCluster);
