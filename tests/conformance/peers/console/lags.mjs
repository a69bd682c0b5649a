// Prints each group's lag as displayed by the console: node lags.mjs URL GROUP..

import { chromium } from "playwright-core";

const [base, ...groups] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-sandbox"] });
const page = await browser.newPage();
for (const group of groups) {
  await page.goto(`${base}/groups/${group}`);
  const summary = await page.locator(".lag-summary .large").innerText();
  const records = summary === "No lag: the group is caught up." ? "0" : /^Lag: (?:at most )?([\d,]+) records?[;.]/.exec(summary)?.[1].replaceAll(",", "");
  console.log(`${group} ${records ?? summary}`);
}
await browser.close();
