// @ts-check
// A review says what its change will do, and a dialog keeps its question, its error and its buttons in view.
import assert from "node:assert/strict";
import { join } from "node:path";
import { env, keysOf, kv, kvWith, putAll, scenario } from "./harness.js";

/** @typedef {import("./harness.js").Window} Window */

/** inView checks that texts are on top and inside the window, without scrolling. @type {(w: Window, shot: string, ...texts: (string | RegExp)[]) => Promise<void>} */
async function inView(w, shot, ...texts) {
  for (const text of texts) {
    const found = w.page.locator("footer").getByText(text).last();
    await found.waitFor();
    const shown = await found.evaluate((e) => {
      const { left, right, top, bottom } = e.getBoundingClientRect();
      return [top + 3, bottom - 3].every((y) => e.contains(document.elementFromPoint((left + right) / 2, y)));
    });
    assert.ok(shown, `${text} is out of sight`);
  }
  if (env.CONSOLE_SHOTS) await w.page.screenshot({ path: join(env.CONSOLE_SHOTS, `${shot}.png`) });
}

/** review opens the editor, and reviews a value with a TTL. @type {(w: Window, path: string, ttl?: string) => Promise<void>} */
async function review(w, path, ttl) {
  await w.go("");
  await w.button("New bucket").waitFor();
  await w.go(`bucket/${path}`);
  await w.press("Edit");
  await w.type(`edited ${Math.random()}\n`.repeat(60));
  if (ttl !== undefined) await w.page.getByLabel("TTL", { exact: true }).fill(ttl);
  await w.press("Review");
}

/** @type {(bucket: string, key: string) => Promise<{ expiry: string }>} */
const expiryOf = async (bucket, key) => JSON.parse(await kv(`ttl ${bucket} ${key} -o json`));

scenario("the editor's review names the TTL that results", async (w) => {
  await kv("add capped --marker-ttl 1m --ttl 1h --audit");
  await kv("add keeping --marker-ttl 1m --ttl 1h --keep-ttl");
  for (const bucket of ["capped", "keeping"]) await kv(`put ${bucket} k v --ttl 30m`);
  await w.open("");
  for (const ttl of ["90", "99999999d"]) {
    await review(w, "capped/k", ttl);
    await inView(w, "invalid-ttl", `Invalid TTL "${ttl}"`, "Review");
    await w.press("Cancel");
  }
  /** @type {[string, string | undefined, string, string][]} */
  const cases = [
    ["capped", undefined, "The TTL restarts, so the key will expire 30 min after this write", "key_ttl"],
    ["capped", "7d", "after 1 h, not 7 days, because the bucket's TTL is shorter", "bucket_ttl"],
    ["capped", "", "will be removed, and the key will expire after the bucket's TTL of 1 h", "bucket_ttl"],
    ["capped", "never", "exempt from the bucket's TTL", "never"],
    ["keeping", "", "cannot be removed. The key will get the bucket's TTL of 1 h as its own", "key_ttl"],
  ];
  for (const [bucket, ttl, text, expiry] of cases) {
    await review(w, `${bucket}/k`, ttl);
    await inView(w, `ttl-${bucket}-${ttl}`, text, "Save");
    await w.press("Save");
    await w.button("Edit").waitFor();
    assert.equal((await expiryOf(bucket, "k")).expiry, expiry, text);
  }
});

scenario("a restore says that its key will expire, and an expiry is not blamed on a client", async (w) => {
  await kv("add restored --marker-ttl 1h --history 5");
  await kv("put restored k first --ttl 2h");
  await kv("put restored k second");
  await w.open("bucket/restored/k");
  await w.page.getByText("History", { exact: true }).click();
  await w.press("Restore");
  await inView(w, "restore", /will expire 2 h after this write, together with their history: k/);
  await w.press("Restore");
  await w.dialog.waitFor({ state: "detached" });
  await w.press("Edit");
  await w.type("draft");
  await kv("touch restored k --ttl 1s");
  await w.see("This key has expired");
  await w.press("Cancel");
  await w.see("Key expired");
});

scenario("an ephemeral key of another connection is not taken over", async (w) => {
  await kv("add members --ephemeral m.> --session-ttl 1h");
  await kv("put members m.other theirs");
  await w.open("bucket/members");
  await w.previewImport("m.other: mine\nplain: x");
  await inView(w, "takeover-import", /belong to another connection.*: m.other/);
  assert.equal(await w.button("Import").count(), 0);
  await w.press("Back");
  await w.dialog.locator("textarea").fill("m.own: first");
  await w.press("Preview", "Import");
  await w.dialog.waitFor({ state: "detached" });
  await review(w, "members/m.other");
  await inView(w, "takeover", "belongs to another connection");
  await w.page.keyboard.press("Control+s");
  assert.equal(await w.button("Save").count(), 0);
  await w.press("Back to editor", "Cancel");
  await review(w, "members/m.own");
  await w.press("Save");
  await w.see("Saved as revision 3");
  assert.equal((await keysOf("members"))["m.other"], "theirs");
});

scenario("the editor keeps line ends", async (w) => {
  await kv("add ends");
  await putAll("ends", { mixed: "a\r\nb\nc\rd\n", plain: "a\n" });
  await w.open("bucket/ends/mixed");
  await w.press("Edit");
  await w.editor.click();
  await w.page.keyboard.press("Control+End");
  await w.page.keyboard.type("e");
  await w.press("Review", "Save");
  await w.see("Saved as revision 3");
  await w.row("plain").click();
  await w.page.locator("h2.key", { hasText: "plain" }).waitFor();
  await w.press("Edit");
  await w.editor.waitFor();
  await w.page.locator("input[type=file]").setInputFiles({ name: "file", mimeType: "text/plain", buffer: Buffer.from("loaded\r\ny\r\n") });
  await w.editor.getByText("loaded").waitFor();
  await w.press("Review", "Save");
  await w.see("Saved as revision 4");
  assert.deepEqual(await keysOf("ends"), { mixed: "a\r\nb\nc\rd\ne", plain: "loaded\r\ny\r\n" });
});

scenario("an import stops if it would miss a key that it should delete", async (w) => {
  await kv("add pruned");
  await putAll("pruned", { a: "1", b: "1" });
  await w.open("bucket/pruned");
  await w.press("Import");
  await w.dialog.locator("textarea").fill("a: 2\n---\nb: 2");
  await w.press("Preview");
  await inView(w, "documents", "Line 2: a second YAML document");
  await w.dialog.locator("textarea").fill("a: 2");
  await w.dialog.getByLabel(/not in the file/).check();
  await w.press("Preview");
  await w.button("Import").waitFor();
  await kv("put pruned late 1");
  await w.press("Import");
  await inView(w, "pruned", "these keys changed after the preview: late");
  assert.deepEqual(await keysOf("pruned"), { a: "1", b: "1", late: "1" });
});

scenario("a rollback stops if another key changes, and shows its progress", async (w) => {
  const many = (/** @type {string} */ value) => Object.fromEntries(Array.from({ length: 1_500 }, (_, i) => [`k${i}`, value]));
  await kv("add undone --retain 1h --audit");
  await putAll("undone", { ...many("good"), same: "1", gone: "1" });
  await putAll("undone", many("bad"));
  await w.open("timeline/undone");
  await w.page.getByLabel("Moment", { exact: true }).fill("#1502");
  await w.press("Show", "Roll back to here…");
  await w.page.goBack();
  await w.dialog.waitFor({ state: "detached" });
  await w.page.goForward();
  await w.press("Roll back to here…");
  await inView(w, "rollback", "Roll back 1,500 keys");
  await kv("put undone same 2");
  await kv("del undone gone --force");
  await w.press("Roll back 1,500 keys");
  await inView(w, "rollback-stopped", "changed after the preview: same, gone");
  const committed = w.link.holdAt('"batch"');
  await w.press("Roll back, and keep those keys");
  await committed;
  await w.press("Cancel");
  await inView(w, "rollback-stopping", "Stopping after the current step");
  w.link.heal();
  await inView(w, "rollback-canceled", "1,000 of 1,500 keys confirmed", "Preview again");
  assert.deepEqual(await w.dialog.locator(".counts span").allInnerTexts(), ["1,000 keys changed", "500 keys to change"]);
});

scenario("only a button accepts a loss", async (w) => {
  await kv("add lossy");
  await kv("put lossy k v");
  await w.open("bucket/lossy");
  await w.press("Settings");
  const ttl = w.dialog.locator("[name=ttl]");
  await ttl.fill("1h");
  await ttl.press("Enter");
  await inView(w, "loss", "The TTL discards 1 key", "Discard and save");
  await w.page.keyboard.press("Enter");
  await ttl.press("Enter");
  await w.button("Discard and save").dispatchEvent("click", { detail: 2 });
  await w.press("Cancel");
  await w.dialog.waitFor({ state: "detached" });
  await w.row("k").click();
  await w.button("Delete").press("Enter");
  await w.dialog.getByRole("button", { name: "Delete", exact: true }).waitFor();
  await w.page.keyboard.press("Enter");
  await w.dialog.waitFor({ state: "detached" });
  assert.equal((await expiryOf("lossy", "k")).expiry, "never");
});

scenario("a refusal shows its reason in view", async (w) => {
  await kv("add full");
  await kv("put full k v");
  await kv("edit full --max-bucket-size 1 --force");
  await w.open("");
  await w.press("New bucket");
  for (const [name, text] of [["my bucket", "A bucket name can contain only"], ["full", "Bucket full already exists"]]) {
    await w.dialog.getByLabel("Name").fill(String(name));
    await w.dialog.getByLabel("Name").press("Enter");
    await inView(w, "name", String(text), "Create");
  }
  await w.press("Cancel");
  await w.go("bucket/full/k");
  await w.press("Delete", "Delete");
  await inView(w, "full", /1 key could not be changed. Reason: maximum bytes exceeded/);
});

scenario("the hosts' summary counts an offline failure, and compares once the bucket is there", async (w) => {
  const report = (/** @type {string} */ host, /** @type {object} */ more) =>
    kvWith(JSON.stringify({ host, bucket: "followed", keys: "k", version: { revision: 1 }, ...more }), `put reports ${host}.0123456789ab`);
  await kv("add reports");
  await report("a", { state: "applied" });
  await report("b", { state: "check failed", watching: true });
  await w.open("bucket/reports");
  await w.page.getByLabel("Hosts", { exact: true }).first().check();
  await w.see("1 check failed, offline");
  await w.see("1 not compared");
  await kv("add followed");
  for (const value of ["1", "2"]) await kv("put followed k", value);
  await w.see("1 behind");
});

scenario("the timeline explains its filter, and refuses a day that does not exist", async (w) => {
  await kv("add timed --retain 1h");
  await kv("put timed db.host a");
  await kv("edit timed --max-bucket-size 1MiB --ttl 48h --force");
  await w.open("timeline/timed");
  await w.see(/TTL: none → 2d/);
  await w.see(/max size: no limit → 1.0 MiB/);
  await w.page.getByLabel("Key filter").fill("db");
  await w.press("Show");
  await w.see("use db.>");
  await w.page.getByLabel("Moment", { exact: true }).fill("2026-02-31 10:00");
  await w.press("Show");
  await w.see("Invalid moment");
});
