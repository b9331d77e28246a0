// Imports each case of import_test.go, which arrive on standard input, and prints what the dialog said about each.
import { json } from "node:stream/consumers";
import { chromium } from "playwright-core";

const [executablePath, url] = process.argv.slice(2);
const args = ["--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
const browser = await chromium.launch({ executablePath, args });
const page = await browser.newPage({ viewport: { width: 1366, height: 657 } });
page.setDefaultTimeout(120_000);
const said = {};
for (const [bucket, { File, Prune }] of Object.entries(await json(process.stdin))) {
  await page.goto("about:blank");
  await page.goto(`${url}#/bucket/${bucket}`);
  await page.getByRole("button", { name: "Import" }).first().click();
  const dialog = page.getByRole("dialog");
  await dialog.locator("textarea").fill(File);
  if (Prune) await dialog.getByLabel(/not in the file/).check();
  await dialog.getByRole("button", { name: "Preview" }).click();
  const [apply, alert] = [dialog.getByRole("button", { name: "Import", exact: true }), dialog.getByRole("alert")];
  await apply.or(alert).waitFor();
  said[bucket] = "";
  if (await apply.count()) {
    said[bucket] = await dialog.innerText();
    await apply.click();
    await page.locator("body:not(:has(dialog[open])), dialog [role=alert]").waitFor({ state: "attached" });
  }
  said[bucket] += await alert.allInnerTexts();
}
await browser.close();
console.log(JSON.stringify(said));
