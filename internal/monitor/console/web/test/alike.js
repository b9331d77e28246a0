// @ts-check
// Runs each case of alike_test.go, which arrive on standard input, and prints what the console said about each.
import { json } from "node:stream/consumers";
import { chromium } from "playwright-core";

/** @typedef {{ To: number, Field: string, Value: string }} Case */

const [executablePath, url] = process.argv.slice(2);
const args = ["--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
const browser = await chromium.launch({ executablePath, args });
const page = await browser.newPage({ viewport: { width: 1366, height: 657 } });
page.setDefaultTimeout(120_000);
const dialog = page.getByRole("dialog");

/** @param {string | RegExp} name */
const button = (name) => page.getByRole("button", { name, exact: true });

/** outcome waits until the dialog closes or shows an alert, and returns that alert. */
async function outcome() {
  await page.locator("body:not(:has(dialog[open])), dialog [role=alert]").waitFor({ state: "attached" });
  return (await dialog.getByRole("alert").allInnerTexts()).join("\n");
}

/** @param {Case} c */
async function rollBack(c) {
  await button("Timeline").click();
  await page.getByLabel("Moment", { exact: true }).fill(String(c.To));
  await button("Show").click();
  await button("Roll back to here…").click();
  const confirm = button(/^Roll back \d+ key/);
  await confirm.waitFor();
  const preview = await dialog.innerText();
  await confirm.click();
  return preview + (await outcome());
}

/** @param {Case} c */
async function edit(c) {
  await button("Settings").click();
  await dialog.locator(`input[name=${c.Field}]`).fill(c.Value);
  await button("Save").click();
  return outcome();
}

/** @type {Record<string, string>} */
const said = {};
for (const [bucket, c] of Object.entries(/** @type {Record<string, Case>} */ (await json(process.stdin)))) {
  await page.goto("about:blank");
  await page.goto(`${url}#/bucket/${bucket}`);
  said[bucket] = await (c.Field ? edit(c) : rollBack(c));
}
await browser.close();
console.log(JSON.stringify(said));
