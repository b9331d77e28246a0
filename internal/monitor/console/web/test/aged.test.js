// The Timeline of buckets that are older than their retention window. aged_test.go starts the server and this.
import assert from "node:assert/strict";
import { test } from "node:test";
import { chromium } from "playwright-core";

const { CONSOLE_BROWSER, CONSOLE_0, CONSOLE_MISTAKES } = process.env;

test("the timeline marks gaps, and undoes the first change after a long quiet time", async (t) => {
  const args = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  if (process.getuid?.() === 0) args.push("--no-sandbox");
  const browser = await chromium.launch({ executablePath: CONSOLE_BROWSER, args });
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1366, height: 657 }, reducedMotion: "reduce" });
  page.setDefaultTimeout(60_000);
  const button = (name) => page.getByRole("button", { name, exact: true });
  const see = (text) => page.getByText(text).first().waitFor();
  const list = page.getByRole("listbox", { name: "Changes" });
  const change = (revision) => list.getByRole("option").filter({ has: page.getByText(`#${revision}`, { exact: true }) });

  for (const [bucket, mistake] of Object.entries(JSON.parse(CONSOLE_MISTAKES))) {
    await page.goto("about:blank");
    await page.goto(`${CONSOLE_0}#/timeline/${bucket}`);
    await change(mistake).waitFor();
    await see(`cleat kv log ${bucket} '>' --from-backup TARGET`);

    // Revision 6 is the last old one that remains. Revision 7 was a delete, so a rollback to 6 would undo that too.
    await list.evaluate((el) => el.scrollTo(0, el.scrollHeight));
    assert.match(await change(5).innerText(), /Changes are missing: revisions 2 to 4/);
    await change(6).click();
    await see("The list has a gap after this change");
    await see("outside the retention window");
    assert.equal(await page.getByText("--to").count(), 0);
    await see(`cleat kv rollback ${bucket} '>' --before 6 --from-backup TARGET`);
    await button("Undo from this change…").click();
    await page.getByRole("dialog").getByText(`cleat kv rollback ${bucket} '>' --before 6 --from-backup TARGET`).waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("dialog").waitFor({ state: "detached" });

    // Revision 5 follows a gap, which may hide the start of a mistake.
    await change(5).click();
    await see("the mistake may have begun earlier");
    await see(`cleat kv rollback ${bucket} '>' --before REVISION --from-backup TARGET`);
    assert.equal(await page.getByText(/--to|--before 5/).count(), 0);

    await list.evaluate((el) => el.scrollTo(0, 0));
    await change(mistake).click();
    await page.locator(".detail .removed", { hasText: "1" }).waitFor();
    await button("Undo from this change…").click();
    await page.getByLabel("Reason").fill("bad deploy");
    await button("Roll back 1 key").click();
    await see("Rolled back 1 key.");
  }
});
