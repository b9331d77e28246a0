// @ts-check
// The console and the tool agree on files, settings, warnings and refusals.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { env, keysOf, kv, kvWith, putAll, scenario } from "./harness.js";

const pieces = [
  " ", "  ", "\n", "\n", "\n\n", "\t", "\r\n", "\r", "a", "word", "yes", "No", "null", "~", "1", "0x1f", "1e3", "1_0", "1:30", ".5", ".inf", "2020-01-01",
  ": ", ":", " #", "#", "- ", "? ", "|", ">", "&", "*", "!", "%", "@", "`", "'", '"', "\\", "{", "}", "[", "]", ",", "=", "<<", "---", "...", "/", "+",
  "é", "😀", "\u00a0", "\u2028", "\u2029", "\u200b", "\u3000", "\ufeff", "\ufffd", "\uffff",
];
const controls = ["\0", "\x0b", "\x0c", "\x1b", "\x7f", "\u0085"];

/** randomKeys returns a key file with values that are hard to write as YAML. @param {number} seed */
function randomKeys(seed) {
  const below = (/** @type {number} */ n) => (seed = (seed * 48_271) % 2_147_483_647) % n;
  const piece = () => (below(60) ? pieces[below(pieces.length)] : controls[below(controls.length)]);
  const text = (/** @type {number} */ most) => Array.from({ length: 1 + below(most) }, piece).join("");
  const lines = () => Array.from({ length: 2 + below(3) }, () => text(2) + "x").join("\n") + "\n".repeat(below(3));
  const value = (/** @type {number} */ i) => (i % 3 ? text(i % 50 ? 5 : 200) : lines());
  return Object.fromEntries(Array.from({ length: 900 }, (_, i) => [`r.${i}`, { base64: Buffer.from(value(i)).toString("base64") }]));
}

scenario("either's export comes back equal through either's import", async (w) => {
  const fixed = JSON.parse(await readFile("testdata/values.json", "utf8"));
  await kv("add origin");
  await putAll("origin", { ...fixed, ...randomKeys(Number(env.CONSOLE_SEED ?? 1)), ["long".repeat(50)]: "a\nb\n" });
  const want = await keysOf("origin");
  assert.equal(want["nginx.conf"], fixed["nginx.conf"]);
  await w.open("bucket/origin");
  const files = {
    consoleYAML: await w.exportAs("yaml"), consoleJSON: await w.exportAs("json"),
    toolYAML: await kv("export origin -o yaml"), toolJSON: await kv("export origin -o json"),
  };
  for (const line of ['answer: "yes"', 'date: "2020-01-01"', 'minutes: "1:30"', '"yes": "on"', "block: |"]) assert.ok(files.consoleYAML.split("\n").includes(line), line);
  for (const [name, text] of Object.entries(files)) {
    await Promise.all([kv(`add tool-${name}`), kv(`add web-${name}`)]);
    await kvWith(text, `import tool-${name} - --force`);
    assert.deepEqual(await keysOf(`tool-${name}`), want, `${name} through the tool`);
    await w.go(`bucket/web-${name}`);
    await w.see("No keys yet");
    await w.previewImport(text);
    await w.press("Import");
    await w.dialog.waitFor({ state: "detached" });
    assert.deepEqual(await keysOf(`web-${name}`), want, `${name} through the console`);
  }
});

/** @param {string} bucket */
const infoOf = async (bucket) => JSON.parse(await kv(`info ${bucket} -o json`));

scenario("the settings change only what the user has changed", async (w) => {
  await kv("add settings --marker-ttl 1m --description", "one\r\ntwo");
  await w.open("bucket/settings");
  await w.press("Settings");
  await w.dialog.locator("[name=history]").fill("8");
  await w.dialog.locator("[name=markerTTL]").fill("");
  await kv("edit settings --ttl 30d --force");
  await w.dialog.locator("[name=maxValueSize]").fill("4G");
  await w.press("Save");
  await w.see("It must be less than 2G");
  await w.dialog.locator("[name=maxValueSize]").fill("1G");
  await w.press("Save");
  await w.see(/Updated bucket settings.*max_payload/);
  const { history, ttl_seconds, limit_marker_ttl_seconds, description } = await infoOf("settings");
  assert.deepEqual([history, ttl_seconds, limit_marker_ttl_seconds, description], [8, 30 * 86_400, 0, "one\r\ntwo"]);
});

scenario("an edit discards nothing before the user agrees", async (w) => {
  await kv("add shorter --history 5");
  for (const value of ["1", "2"]) await kv("put shorter k", value);
  await w.open("bucket/shorter");
  await w.press("Settings");
  await w.dialog.locator("[name=history]").fill("1");
  await w.press("Save");
  await w.see("discards 1 older revision");
  assert.equal((await infoOf("shorter")).history, 5);
  await w.press("Discard and save");
  await w.see("Updated bucket");
  assert.equal((await infoOf("shorter")).history, 1);
});

scenario("an export and an import warn of lost TTLs", async (w) => {
  await kv("add temporary --marker-ttl 1s");
  await kv("put temporary token a --ttl 1h");
  await w.open("bucket/temporary");
  await w.exportAs("yaml");
  await w.see(/An import makes these keys permanent.*: token/);
  await w.previewImport("token: b");
  await w.see(/no longer have their TTL.*: token/);
});

scenario("a cleared TTL is removed in a bucket that keeps TTLs", async (w) => {
  await kv("add keeps --marker-ttl 1s --keep-ttl");
  await kv("put keeps k v --ttl 1h");
  await w.open("bucket/keeps/k");
  await w.press("Edit");
  await w.editor.waitFor();
  await w.page.getByLabel("TTL", { exact: true }).fill("");
  await w.press("Review");
  await w.see("will be removed");
  await w.press("Save");
  await w.see("Saved as revision 2");
  assert.equal((await kv("ttl keeps k")).trim(), "never");
});

scenario("a user who may read only some keys gets the tool's warning and refusal", async (w) => {
  await kv("add shop");
  await putAll("shop", { "cart.a": "1", "cart.b": "2", secret: "3" });
  await w.open("bucket/shop", "cart");
  assert.equal(await w.exportAs("yaml"), 'cart.a: "1"\ncart.b: "2"\n');
  await w.see(/2 keys exported. The export may be incomplete/);
  await w.press("Import");
  await w.dialog.locator("textarea").fill("cart.a: 5");
  await w.dialog.getByLabel(/not in the file/).check();
  await w.press("Preview");
  await w.see("needs permission to read all keys that match > in bucket shop");
});

scenario("an import on a branch stays in it", async (w) => {
  await kv("add tree");
  await kv("put tree app.a 1");
  await w.open("bucket/tree");
  await w.page.getByLabel("Tree", { exact: true }).check();
  await w.row("app").click();
  await w.see("These actions apply");
  await w.previewImport("app.b: 2\nport: 80");
  await w.see("These keys are outside the branch: port.");
});

scenario("a wildcard is not a key, and a value above max_payload names the limit", async (w) => {
  await kv("add wild");
  await kv("put wild app.a 1");
  await w.open("bucket/wild/app.*");
  await w.see('Invalid key "app.*"');
  for (const name of ["Edit", "Delete", "Create key"]) assert.equal(await w.button(name).count(), 0, name);
  await w.row("app.a").click();
  await w.press("Edit");
  await w.page.locator("input[type=file]").setInputFiles({ name: "large", mimeType: "application/octet-stream", buffer: Buffer.alloc((1 << 20) + 1) });
  await w.see("Replace with a file");
  await w.press("Review", "Save");
  await w.see("max_payload of 1,048,576 bytes");
});

scenario("locks are found by their holder, and a reader cannot end them", async (w) => {
  await kv("add locks");
  const lease = (await kv("lease grant locks --ttl 1h")).trim();
  await kv("put locks deploy host-a --lease", lease);
  await kv("put locks wide", "x".repeat(300), "--lease", lease);
  await w.open("leases/locks", "reader");
  const rows = w.page.getByRole("table", { name: "Locks" }).getByRole("link");
  await rows.nth(1).waitFor();
  await w.see(lease);
  assert.equal(await w.button("End…").count(), 0);
  assert.ok(await w.page.locator(".scroll").evaluate((e) => e.scrollWidth <= e.clientWidth), "a long value widens the table");
  await w.page.getByLabel("Filter").fill("host-a");
  await rows.nth(1).waitFor({ state: "detached" });
  assert.deepEqual(await rows.allInnerTexts(), ["deploy"]);
});

scenario("the console works over HTTPS, below the path of a reverse proxy", async (w) => {
  await kv("add proxied");
  await kv("put proxied k old");
  w.url = String(env.CONSOLE_HTTPS);
  await w.open("bucket/proxied/k");
  await w.press("Edit");
  await w.type("new");
  await w.press("Review", "Save");
  await w.row("k").getByText("new").waitFor();
  await w.go("streams");
  await w.page.getByRole("row", { name: /KV_proxied.* compat / }).waitFor(); // The only server is the leader.
  await w.go("cluster");
  await w.see("serves this console");
});
