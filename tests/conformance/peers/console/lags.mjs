// Prints each group's lag as displayed by the console: node lags.mjs URL GROUP..

import { chromium } from "playwright-core";

const [base, ...groups] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium-headless-shell", args: ["--no-sandbox"] });
const page = await browser.newPage();
for (const group of groups) {
  await page.goto(`${base}/groups/${group}`);
  const lag = await page.locator(".stat", { has: page.getByText("Lag", { exact: true }) }).locator("strong").innerText();
  console.log(`${group} ${lag.replace(/[≤ ,]/g, "")}`);
}
await browser.close();
