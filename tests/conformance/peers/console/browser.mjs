// The browser that the console's tests share. Every page must pass the accessibility checker, fit a phone's width, and
// log no errors, which includes violations of the content security policy.
//
// THALWEG_CONSOLE_SCREENSHOTS names a directory for screenshots. THALWEG_CONSOLE_ASSETS names a directory from which the
// browser loads the console's assets, so that you can edit them without a rebuild.

import { chromium } from "playwright-core";
import { createRequire } from "node:module";
import { readFileSync } from "node:fs";

export const DEADLINE = 60_000;
const DESKTOP = { width: 1400, height: 900 };
const PHONE = { width: 390, height: 844 };
const { THALWEG_CONSOLE_SCREENSHOTS: screenshotDir, THALWEG_CONSOLE_ASSETS: assetDir } = process.env;
const axeSource = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

const browser = await chromium.launch({ executablePath: "/usr/bin/chromium-headless-shell", args: ["--disable-gpu"] });
export const context = await browser.newContext({ viewport: DESKTOP, colorScheme: "light", reducedMotion: "reduce", ignoreHTTPSErrors: true });
context.setDefaultTimeout(DEADLINE);
if (assetDir) await context.route("**/assets/**", (route) => route.fulfill({ path: `${assetDir}/${route.request().url().split("/assets/")[1]}` }));
export const page = await context.newPage();

const failures = [];
let areFailedRequestsAllowed = false;
page.on("pageerror", (error) => failures.push(`uncaught page error: ${error.message}`));
page.on("console", (message) => {
  const isExpected = areFailedRequestsAllowed && message.text().startsWith("Failed to load resource");
  if (message.type() === "error" && !isExpected) failures.push(`browser console error: ${message.text()} (${message.location().url})`);
});

/** Tolerates failed requests for the rest of the current part. The browser logs each one as an error. */
export function allowFailedRequests() {
  areFailedRequestsAllowed = true;
}

export function ensure(condition, description) {
  if (!condition) throw new Error(description);
}

/** Waits until the text appears on the page. */
export const waitForText = (text, selector = "main") => page.locator(selector).getByText(text).filter({ visible: true }).first().waitFor();

/** Waits until `condition` resolves to true. A rejection counts as false. */
export async function eventually(description, condition) {
  const deadline = Date.now() + 2 * DEADLINE;

  while (!(await condition().catch(() => false))) {
    ensure(Date.now() < deadline, `timed out waiting until ${description}`);
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

/** Clicks the button with exactly this name. While a dialog is open, the button must be in the dialog. */
export async function click(name) {
  const dialog = page.locator("dialog[open]");
  await ((await dialog.count()) ? dialog : page).getByRole("button", { name, exact: true }).first().click();
}

/** Waits for the button `expected`, and then checks that no button's name matches `forbidden`. */
export async function ensureOffers(expected, forbidden) {
  await page.getByRole("button", { name: expected, exact: true }).first().waitFor();

  const offered = await page.getByRole("button", { name: forbidden }).allInnerTexts();
  ensure(!offered.length, `the page offers actions that the user may not take: ${offered}`);
}

const nextFrames = () => page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))));

async function checkAccessibility(name, options) {
  // Evaluate through the driver, because the page's content security policy would block an injected script.
  if (!(await page.evaluate("Boolean(window.axe)"))) await page.evaluate(`(() => { var module, exports, define; ${axeSource} })()`);
  const { violations } = await page.evaluate((options) => window.axe.run(document, { resultTypes: ["violations"], ...options }), options);
  for (const { id, nodes } of violations) failures.push(`${name}: ${id}: ${nodes.slice(0, 3).map((node) => node.html.slice(0, 160)).join(" | ")}`);
}

/**
 * Checks the current page. A name without spaces denotes a main view: it is also checked in the dark theme and at a
 * phone's width, and is the file name of its screenshots.
 */
export async function check(name) {
  const isMainView = !name.includes(" ");
  const screenshot = (suffix, fullPage = false) => screenshotDir && page.screenshot({ path: `${screenshotDir}/${name}${suffix}.png`, fullPage });
  await nextFrames();
  await checkAccessibility(name, {});
  await screenshot("");
  if (!isMainView) return;
  await page.emulateMedia({ colorScheme: "dark" });
  await nextFrames();
  await checkAccessibility(`${name} (dark)`, { runOnly: ["color-contrast"] });
  await screenshot("-dark");
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize(PHONE);
  await nextFrames();
  if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) failures.push(`${name}: the page overflows a phone's width`);
  await screenshot("-phone", true);
  await page.setViewportSize(DESKTOP);
  await nextFrames();
}

/** Runs the parts of a test in order, prints the failures and then `done` or `failed`, and exits. */
export async function run(...parts) {
  try {
    for (const part of parts) {
      await part();
      // Leave the page, so that its polling cannot fail during the next part.
      if (areFailedRequestsAllowed) await page.goto("about:blank");
      areFailedRequestsAllowed = false;
    }
  } catch (error) {
    failures.push(`${error.stack}\nat ${page.url()}; page content: ${await page.locator("main").innerText({ timeout: 5000 }).catch(() => "nothing")}`);
  }
  await browser.close();
  failures.forEach((failure) => console.log(`failure: ${failure}`));
  console.log(failures.length ? "failed" : "done");
  process.exit(failures.length ? 1 : 0);
}
