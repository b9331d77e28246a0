// @ts-check
// No draft is lost without a question, and no dialog hides its running action.
import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { control, env, keysOf, kv, putAll, scenario } from "./harness.js";

/** @typedef {import("./harness.js").Window} Window */

/** @type {(n: number, value: string) => Record<string, string>} */
const manyKeys = (n, value) => Object.fromEntries(Array.from({ length: n }, (_, i) => [`k${String(i).padStart(4, "0")}`, value]));

/** @type {(bucket: string, value: string) => Promise<number>} */
const countOf = async (bucket, value) => Object.values(await keysOf(bucket)).filter((v) => v === value).length;

scenario("a rollback that is canceled or fails says how far it got", async (w) => {
  await kv("add rolled --retain 1h");
  await putAll("rolled", manyKeys(2_100, "good"));
  await putAll("rolled", manyKeys(2_100, "bad"));
  await w.open("timeline/rolled/2100");
  await w.press("Roll back to here…");
  const committed = w.link.holdAt('"batch"');
  await w.press("Roll back 2,100 keys");
  await committed;
  await w.press("Cancel");
  for (let i = 0; i < 3; i++) await w.page.keyboard.press("Escape");
  await w.page.evaluate(() => (location.hash = "#/"));
  await w.page.waitForURL(/timeline/);
  w.link.heal();
  await w.see("1,000 of 2,100 keys confirmed as rolled back");
  assert.equal(await countOf("rolled", "good"), 1_000);

  await w.press("Preview again");
  await w.button("Roll back 1,100 keys").waitFor();
  await kv("put rolled k2099 other");
  await w.press("Roll back 1,100 keys");
  await w.see("A key changed after the preview");
  await w.see("1,000 of 1,100 keys confirmed as rolled back");
});

scenario("a large import that is canceled says how far it got", async (w) => {
  await kv("add imported");
  await w.open("bucket/imported");
  await w.previewImport(JSON.stringify(manyKeys(1_001, "v")));
  const written = w.link.holdAt('"stream":"KV_imported"');
  await w.press("Import");
  await written;
  await w.press("Cancel");
  w.link.heal();
  await w.see("32 of 1,001 changes applied");
  assert.equal(await countOf("imported", "v"), 32);
});

/** asks checks that each way out asks once, and is refused. @type {(w: Window, ...ways: (() => Promise<unknown>)[]) => Promise<void>} */
async function asks(w, ...ways) {
  for (const leave of ways) {
    await Promise.all([w.page.waitForEvent("dialog"), leave()]);
    assert.match(w.questions.splice(0).join("\n"), /^Your .* is not saved\. Discard it\?$/, String(leave));
  }
}

scenario("every way out of a draft asks first", async (w) => {
  await kv("add drafts");
  await kv("put drafts other v");
  await w.open("bucket/drafts");
  await w.press("New key");
  await w.page.getByLabel("Key", { exact: true }).fill("new");
  await w.press("Next");
  await w.type("half a thought");
  const escape = () => w.page.keyboard.press("Escape");
  await asks(w, () => w.press("Close"), () => w.button("Review").press("Escape"), () => w.press("Sign out"), () => w.row("other").click(), () => w.press("Timeline"));

  await w.previewImport("a: 1");
  await w.see("1 key to create");
  await asks(w, () => w.press("Cancel"), () => w.press("Close"));
  await w.press("Back");
  assert.equal(await w.dialog.locator("textarea").inputValue(), "a: 1");
  await asks(w, escape);
  w.accepts = true;
  await asks(w, () => w.press("Cancel"));
  w.accepts = false;

  await w.press("Settings");
  await w.dialog.locator("[name=history]").fill("3");
  await asks(w, escape);
  await w.press("Cancel");

  await kv("del drafts --force");
  await kv("add drafts --description recreated");
  await w.see("recreated");
  await w.press("Review", "Save");
  await w.see("Saved as revision 1");
  assert.deepEqual([await keysOf("drafts"), w.questions], [{ new: "half a thought" }, []]);
});

scenario("a draft is reviewed during an outage, and a save whose reply is lost is recognized", async (w) => {
  await w.page.clock.install();
  await kv("add cut");
  await kv("put cut k old");
  await w.open("bucket/cut/k");
  await w.press("Edit");
  await w.type("new");
  w.link.cut();
  await w.see("this page is stale");
  await w.press("Review");
  await w.page.locator(".diff .added", { hasText: "new" }).waitFor();
  w.link.heal();
  await w.lose("this page is stale");

  await w.button("Save").waitFor();
  const stored = w.link.holdAt('"stream":"KV_cut","seq":2');
  await w.press("Save");
  await stored;
  w.link.cut();
  await w.see("Reconnecting…");
  w.link.heal();
  await w.row("k").getByText("new").waitFor();
  assert.doesNotMatch(await w.page.locator("main").innerText(), /another client/i);
  // The request times out. Unlike runFor, a jump cannot also expire the notice that follows.
  await w.page.clock.fastForward(10_000);
  await w.see("Saved as revision 2");
});

/** @type {(from: string, to: string) => Promise<void>} */
async function changePassword(from, to) {
  const file = `${env.CONSOLE_DIR}/server.conf`;
  await writeFile(file, (await readFile(file, "utf8")).replace(from, to));
  await control("reload");
}

scenario("a user whose password changes learns why, and keeps a draft", async (w) => {
  await kv("add signed");
  await kv("put signed k old");
  await w.open("bucket/signed/k", "bob");
  await changePassword("pw-bob", "pw-second");
  await w.page.locator(".signin").getByText(/You were signed out.*authorization/i).waitFor();
  await w.signIn("bob", "pw-second");
  await w.press("Edit");
  assert.doesNotMatch(await w.page.locator("body").innerText(), /closed the connection/);

  await w.type("kept");
  await changePassword("pw-second", "pw-third");
  await w.press("Sign in again");
  await w.signIn("bob", "pw-third");
  await w.press("Review", "Save");
  await w.row("k").getByText("kept").waitFor();
});
