// @ts-check
// Runs one step of test/replicas in the console: replicas.js URL BUCKET create|edit|show [FIELD=VALUE].
import { launch } from "./launch.js";

const [url, bucket = "", action, setting = ""] = process.argv.slice(2);
const browser = await launch(process.env.CONSOLE_BROWSER);
const page = await browser.newPage();
page.setDefaultTimeout(120_000);
const dialog = page.getByRole("dialog");

/** @param {string} name */
const button = (name) => page.getByRole("button", { name, exact: true });

await page.goto(action === "create" ? `${url}` : `${url}#/bucket/${bucket}`);
if (action !== "show") {
  await button(action === "create" ? "New bucket" : "Settings").click();
  if (action === "create") await dialog.locator("[name=name]").fill(bucket);
  const [field, value = ""] = setting.split("=");
  if (field === "replicas") await dialog.locator("[name=replicas]").selectOption(value);
  else if (field) await dialog.locator(`[name=${field}]`).fill(value);
  await button(action === "create" ? "Create" : "Save").click();
  await dialog.waitFor({ state: "hidden" });
}
await button("Settings").waitFor();
console.log((await page.locator("p.about").allInnerTexts()).join("\n"));
await browser.close();
