// @ts-check
// A view reloads, or says that it is stale.
import assert from "node:assert/strict";
import { control, keysOf, kv, putAll, request, scenario } from "./harness.js";

/** @typedef {import("./harness.js").Window} Window */

/** @param {Window} w */
const changes = (w) => w.page.getByRole("listbox", { name: "Changes" }).getByRole("option");

// Some tests advance the page's clock, so that the ten seconds take no time and do not depend on the machine's load.
scenario("a silent connection is reported within ten seconds", async (w) => {
  await w.page.clock.install();
  await w.open("cluster");
  await w.see(/^Healthy\.$/);
  w.link.hold();
  for (let second = 0; second < 9; second++) await w.page.clock.runFor(1_000);
  assert.match(await w.page.locator("body").innerText(), /this page is stale/);
  assert.equal(await w.page.getByText(/^Healthy\.$/).count(), 0);
  w.link.heal();
  await w.see(/^Healthy\.$/);
  await w.lose("this page is stale");
});

scenario("an answer that takes longer than the refresh interval is shown", async (w) => {
  await w.page.clock.install();
  await w.open("cluster");
  await w.see(/^Healthy\.$/);
  await new Promise((asked) => void w.page.route("**/varz", asked)); // This request gets no answer.
  await w.page.clock.runFor(5_500);
  await w.see("The data below is stale");
  await w.page.route("**/varz", async (route) => {
    const response = await route.fetch();
    await w.page.clock.runFor(2_500);
    await route.fulfill({ response, json: { ...(await response.json()), server_name: "late-answer" } });
  });
  await w.page.clock.runFor(7_000); // The first request times out, and is repeated.
  await w.see("late-answer");
  await w.page.unrouteAll({ behavior: "ignoreErrors" });
});

scenario("the timeline starts over when its bucket is recreated or lost", async (w) => {
  const add = () => kv("add again --retain 1h --storage memory");
  await add();
  for (const key of ["old1", "old2"]) await kv("put again", key, "v");
  await w.open("timeline/again");
  await w.see("old2");
  await kv("del again --force");
  await add();
  await kv("put again second v");
  await w.lose("old2");
  await w.see("second");
  assert.equal(await changes(w).count(), 1);

  await control("kill");
  await control("start");
  await kv("put again third v").catch(() => add().then(() => kv("put again third v")));
  await w.lose("second");
  await w.see("third");
  assert.equal(await changes(w).count(), 1);
});

scenario("a preview does not apply to a recreated bucket", async (w) => {
  await kv("add twice");
  await kv("put twice k first");
  await w.open("bucket/twice/k");
  await w.press("Delete");
  await w.see("1 key to delete");
  await kv("del twice --force");
  await kv("add twice");
  await kv("put twice k second"); // It has the same revision.
  await w.press("Delete");
  await w.see("was recreated");
  assert.deepEqual(await keysOf("twice"), { k: "second" });
});

scenario("accepted losses do not apply to a recreated bucket", async (w) => {
  await kv("add renewed --history 5");
  for (const value of ["1", "2"]) await kv("put renewed k", value);
  await w.open("bucket/renewed");
  await w.press("Settings");
  await w.dialog.locator("[name=history]").fill("1");
  await w.press("Save");
  await w.see("discards 1 older revision");
  await kv("del renewed --force");
  await kv("add renewed --history 9 --description successor");
  await w.see("successor");
  await w.press("Discard and save");
  await w.see("was recreated");
  assert.equal(JSON.parse(await kv("info renewed -o json")).history, 9);
});

scenario("purged values leave the timeline and its open moment", async (w) => {
  await kv("add purged --retain 1h");
  await kv("put purged token hunter2");
  await kv("put purged other swordfish");
  await w.open("timeline/purged/1");
  await w.page.locator(".detail").getByText("hunter2").waitFor();
  await kv("purge purged token --force");
  await w.lose("hunter2");
  await w.see("erased by a purge");
  await w.see("swordfish");
  await request("$JS.API.STREAM.PURGE.KV_purged"); // It leaves no marker.
  await w.lose("swordfish");
});

scenario("an undo keeps to the timeline's filter, whether typed or reloaded", async (w) => {
  await kv("add scoped --retain 1h");
  for (const key of ["db.a", "db.b", "web.c"]) await kv("put scoped", key, "v");
  const undone = async () => {
    await w.press("Undo from this change…");
    await w.button(/^Roll back \d/).waitFor();
    return w.dialog.locator(".changes .key").allInnerTexts();
  };
  await w.open("timeline/scoped/2");
  await w.page.getByLabel("Key filter").fill("db.>");
  assert.deepEqual(await undone(), ["db.b"]);
  await w.page.reload();
  await w.signIn("ada");
  assert.deepEqual(await undone(), ["db.b"]);
  assert.equal(await w.page.getByLabel("Key filter").inputValue(), "db.>");
});

scenario("the timeline follows the settings, undoes an unlisted change, and keeps its place", async (w) => {
  await kv("add long --retain 1h");
  await kv("put long first v");
  await putAll("long", Object.fromEntries(Array.from({ length: 250 }, (_, i) => [`k${i}`, "v"])));
  await w.open("timeline/long/1");
  await w.button("Undo from this change…").waitFor();
  await w.page.getByRole("listbox", { name: "Changes" }).evaluate((e) => e.scrollTo(0, 520));
  await changes(w).first().getByText("#241").waitFor();
  await kv("put long last v");
  await w.see("201 changes");
  await changes(w).first().getByText("#241").waitFor();
  await kv("edit long --retain 2h");
  await w.see("retention 2h");
});

scenario("a search follows the bucket, and takes wildcards in values as text", async (w) => {
  await kv("add searched");
  await putAll("searched", { "svc.old": "1", cron: "*/5 * * * *" });
  await w.open("bucket/searched");
  await w.page.getByLabel("Filter or search").fill("svc");
  await w.see(/^1 match$/);
  await kv("put searched svc.new 2");
  await w.row("svc.new").waitFor();
  await kv("del searched svc.old --force");
  await w.row("svc.old").waitFor({ state: "detached" });
  await w.page.getByLabel("Filter or search").fill("*/5");
  await w.page.getByLabel("in values").check();
  await w.page.getByRole("listbox", { name: "Matches" }).getByText("cron").waitFor();
});

scenario("a key and a timeline that are opened during an outage load after it", async (w) => {
  await w.page.clock.install();
  await kv("add outage --retain 1h");
  await kv("put outage k value");
  await w.open("bucket/outage");
  await w.row("k").waitFor();
  for (const [path, loaded] of [["bucket/outage/k", /^Revision 1$/], ["timeline/outage", /^1 change$/]]) {
    w.link.cut();
    await w.see("this page is stale");
    await w.go(String(path));
    await w.page.locator(".panel, main[aria-busy], .empty").first().waitFor();
    await w.page.clock.runFor(11_000); // The first requests time out.
    assert.doesNotMatch(await w.page.locator("body").innerText(), /applied/);
    w.link.heal();
    await w.see(loaded ?? "");
    await w.page.getByRole("alert").first().waitFor({ state: "detached" });
  }
});
