// People at work in the console, each in a browser window of their own. browser_test.go starts the servers and this.
import assert from "node:assert/strict";
import { readFile, statfs } from "node:fs/promises";
import { tmpdir } from "node:os";
import { after, before, test } from "node:test";
import { launch } from "./launch.js";

const { CONSOLE_BROWSER, CONSOLE_CONTROL, CONSOLE_0, CONSOLE_1, CONSOLE_KEYS, CONSOLE_WAYS } = process.env;
const within = 60_000; // The machine may be busy; nothing here waits longer than it has to.

let browser;
let asked = false; // a question of the page's own is expected
const windows = [];

before(async () => {
  browser = await launch(CONSOLE_BROWSER);
});

after(async () => {
  await browser?.close();
});

/** open is a window at a view, with everything noted that ought not to happen in it. */
async function open(at = CONSOLE_0, hash = "") {
  const context = await browser.newContext({ viewport: { width: 1366, height: 657 }, acceptDownloads: true, reducedMotion: "reduce" });
  const page = await context.newPage();
  page.setDefaultTimeout(within);
  const wrong = [];
  page.on("pageerror", (e) => wrong.push(`error: ${e.stack}`));
  page.on("console", (m) => /Content Security Policy|Refused|Trusted/.test(m.text()) && wrong.push(m.text()));
  page.on("dialog", (d) => asked || wrong.push(`dialog: ${d.message()}`));
  page.on("request", (r) => {
    if (!r.url().startsWith("blob:") && new URL(r.url()).host !== new URL(at).host) wrong.push(`request to ${r.url()}`);
  });
  await page.goto(at + hash);
  windows.push({ page, wrong });
  return page;
}

async function signIn(page, user, password = `pw-${user}`) {
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Password").last().fill(password);
  await page.getByRole("button", { name: "Sign in" }).click();
}

async function as(user, hash = "", at = CONSOLE_0) {
  const page = await open(at, hash);
  await signIn(page, user);
  await page.locator("header.bar .who").waitFor(); // The page knows the user's permissions by then.
  return page;
}

const row = (page, key) => page.getByRole("option").filter({ has: page.locator(`.key[title="${key}"]`) });
const button = (page, name) => page.getByRole("button", { name, exact: true });
const editor = (page) => page.locator(".cm-content");
const see = (page, text) => page.getByText(text).first().waitFor();

/** stored waits until the panel shows a key as the server has it: not a draft, and not the key that was open before. */
const stored = (page, key) => page.locator(".panel", { has: page.locator("h2.key", { hasText: key }) }).getByText(/^Revision \d+$/).waitFor();

async function openKey(page, key) {
  await row(page, key).click();
  await stored(page, key);
}

async function write(page, text) {
  await editor(page).click();
  await page.keyboard.press("Control+a");
  await page.keyboard.insertText(text);
}

async function saveNew(page, key, text) {
  await button(page, "New key").click();
  await page.getByLabel("Key", { exact: true }).fill(key);
  await button(page, "Next").click();
  await write(page, text);
  await button(page, "Review").click();
  await button(page, "Save").click();
  await stored(page, key);
}

async function control(what, server = 0) {
  const r = await fetch(`${CONSOLE_CONTROL}/${what}?server=${server}`);
  assert.ok(r.ok, await r.text());
}

// Each step goes on where the one before has ended.
let broken = false;
function step(name, f) {
  test(name, async (t) => {
    assert.ok(!broken, "a step before has failed");
    broken = true;
    await f(t);
    broken = false;
  });
}

let ada;
let bob;

step("the first view is there soon, and signing in takes the right password", async (t) => {
  const page = await open();
  const first = await page.waitForFunction(() => performance.getEntriesByName("first-contentful-paint")[0]?.startTime);
  t.diagnostic(`first view after ${Math.round(await first.jsonValue())} ms`);
  await control("fill"); // Not earlier: it would take the processors from what is measured.
  await signIn(page, "ada", "wrong");
  await see(page, "Authentication failed");
  await signIn(page, "ada");
  await see(page, "Buckets");
  ada = page;
  assert.deepEqual(
    await page.evaluate(async () => [localStorage.length, sessionStorage.length, document.cookie, (await indexedDB.databases()).length]),
    [0, 0, "", 0],
  );
});

step("who has a token, a seed or a creds file gets in with it, and nobody else", async () => {
  for (const { kind, field, at, secret, wrong, name } of JSON.parse(CONSOLE_WAYS)) {
    const page = await open(at);
    await page.getByText(kind, { exact: true }).click();
    const attempt = async (text) => {
      const input = page.locator(".fields").getByLabel(field, { exact: true });
      if (field === "File") await input.setInputFiles({ name: "a.creds", mimeType: "text/plain", buffer: Buffer.from(text) });
      else await input.fill(text);
      await button(page, "Sign in").click();
    };
    if (kind !== "Token") {
      await attempt("no secret");
      await see(page, /Invalid (seed|creds file)/);
    }
    await attempt(wrong);
    await see(page, "Authentication failed");
    await attempt(secret);
    await page.locator("header.bar").getByText(name, { exact: true }).waitFor();
    await button(page, "New bucket").click();
    await page.getByLabel("Name").fill("own");
    await button(page, "Create").click();
    await see(page, "No keys yet");
    await page.context().close();
  }
});

step("a bucket is made, and a key in it", async () => {
  await button(ada, "New bucket").click();
  await ada.getByLabel("Name").fill("shop");
  await ada.getByLabel("Description").fill("<b>the</b> shop");
  assert.equal(await ada.getByLabel("Replicas").inputValue(), "3");
  await ada.getByLabel("Marker TTL").fill("1s");
  await button(ada, "Create").click();
  await see(ada, "No keys yet");
  await see(ada, "<b>the</b> shop");
  await saveNew(ada, "app.limits", '{"rate": 100}');
  await see(ada, "JSON");
});

step("what is no JSON is said before it is saved", async () => {
  await button(ada, "Edit").click();
  await write(ada, '{"rate": }');
  await see(ada, "Invalid JSON");
  await button(ada, "Cancel").click();
});

step("changes of others appear as they happen", async () => {
  bob = await as("bob", "#/bucket/shop", CONSOLE_1);
  await row(bob, "app.limits").waitFor();
  await saveNew(ada, "app.name", "shop");
  await row(bob, "app.name").getByText("shop").waitFor();
});

step("of two who edit one key nobody overwrites the other unseen", async () => {
  await openKey(ada, "app.limits");
  await openKey(bob, "app.limits");
  await button(ada, "Edit").click();
  await button(bob, "Edit").click();
  await write(ada, '{"rate": 200}');
  await write(bob, '{"rate": 300}');
  await button(bob, "Review").click();
  await bob.locator(".added b", { hasText: "3" }).waitFor();
  await button(bob, "Save").click();
  await bob.locator("pre.value:not(.diff)", { hasText: "300" }).waitFor();

  await see(ada, "Another client changed this key");
  await button(ada, "Review").click();
  await button(ada, "Save").click();
  await see(ada, "Not saved");
  await button(ada, "Show their change").click();
  await ada.locator(".meanwhile .added", { hasText: "300" }).waitFor();
  assert.match(await bob.locator("pre.value").innerText(), /300/);
  await button(ada, "Overwrite").click();
  await ada.locator(".removed", { hasText: "300" }).last().waitFor();
  await button(ada, "Save").click();
  await bob.locator("pre.value", { hasText: "200" }).waitFor();
});

step("a key is written without a mouse, and its draft stays when somebody deletes the key", async () => {
  const page = await as("ada");
  await page.getByRole("link", { name: "shop", exact: true }).waitFor();
  const focused = (text) => page.evaluate((t) => document.activeElement.textContent === t, text);
  while (!(await focused("shop"))) await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await row(page, "app.limits").waitFor();
  await page.keyboard.press("n");
  await page.keyboard.type("by.hand");
  await page.keyboard.press("Enter");
  const save = async (text) => {
    await editor(page).waitFor();
    await page.keyboard.press("Control+a");
    await page.keyboard.insertText(text);
    await page.keyboard.press("Control+s");
    await button(page, "Save").waitFor();
    await page.keyboard.press("Control+s");
    await page.locator("pre.value:not(.diff)", { hasText: text }).waitFor();
  };
  await save("first");
  await page.keyboard.press("e");
  await save("second");
  await row(page, "by.hand").waitFor(); // The list has a watch of its own.
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await stored(page, "app.name");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.locator("h2.key", { hasText: "by.hand" }).waitFor();
  await page.locator("pre.value:not(.diff)", { hasText: "second" }).waitFor();
  await page.keyboard.press("e");
  await write(page, "a draft");

  await openKey(bob, "by.hand");
  await button(bob, "Delete").click();
  await bob.getByRole("dialog").getByRole("button", { name: "Delete", exact: true }).click();
  await see(page, "Another client deleted this key");
  assert.match(await editor(page).innerText(), /a draft/);
  await button(page, "Overwrite").click();
  await button(page, "Save").click();
  await bob.locator("pre.value", { hasText: "a draft" }).waitFor();
  await openKey(bob, "app.limits");
  await page.context().close();
});

step("nobody leaves a change behind unasked", async () => {
  await openKey(ada, "app.name");
  await button(ada, "Edit").click();
  await write(ada, "half a thought");
  const question = ada.waitForEvent("dialog");
  asked = true;
  await Promise.all([question.then((d) => d.dismiss()), row(ada, "app.limits").click()]);
  asked = false;
  assert.match(await editor(ada).innerText(), /half a thought/);
  await button(ada, "Cancel").click();
  await openKey(ada, "app.limits");
});

step("history has every revision, the difference of any two, and the way back", async () => {
  await bob.getByText("History", { exact: true }).click();
  await bob.locator(".history tbody tr").nth(2).waitFor();
  await bob.locator(".history input[name=from]").nth(2).click();
  await bob.locator(".history input[name=to]").nth(1).click();
  await bob.locator(".removed", { hasText: "100" }).waitFor();
  await bob.locator(".added", { hasText: "300" }).waitFor();
  await button(bob, "Restore").last().click();
  await bob.getByRole("dialog").getByRole("button", { name: "Restore" }).click();
  await ada.locator("pre.value", { hasText: "100" }).waitFor();
});

step("what users stored stays text", async () => {
  const evil = `<img src=x onerror="alert(1)"><script>alert(2)</script>`;
  await saveNew(ada, "evil", evil);
  await ada.locator("pre.value", { hasText: evil }).waitFor();
  await row(bob, "evil").getByText(evil).waitFor();
  assert.equal(await ada.locator("img, body script").count(), 0);
});

step("a branch is imported, renamed and exported, each time after a preview", async () => {
  await button(ada, "Import").click();
  await ada.getByLabel("Or paste its contents").fill("app.name: web shop\nteam.ada: 1\nteam.bob: 2\n");
  await button(ada, "Preview").click();
  await see(ada, "2 keys to create");
  await see(ada, "1 key to change");
  await ada.getByRole("dialog").getByRole("button", { name: "Import" }).click();
  await row(bob, "team.bob").waitFor();

  await ada.getByText("Tree", { exact: true }).click();
  await row(ada, "team").click();
  await row(ada, "team.ada").waitFor();
  await button(ada, "Rename").click();
  await ada.getByLabel("New name").fill("people");
  await button(ada, "Preview").click();
  await see(ada, "2 keys to delete");
  await ada.getByRole("dialog").getByRole("button", { name: "Rename" }).click();
  await row(bob, "people.bob").waitFor();
  await row(bob, "team.bob").waitFor({ state: "detached" });

  await ada.locator(".keys").getByRole("button", { name: "Export" }).click();
  const download = ada.waitForEvent("download");
  await ada.getByRole("dialog").getByRole("button", { name: "Export" }).click();
  const text = await readFile(await (await download).path(), "utf8");
  assert.match(text, /^app\.name: web shop$/m);
  assert.match(text, /^people\.ada: "1"$/m);
});

step("keys are found by wildcards, and by what is in them", async () => {
  const field = bob.getByLabel("Filter or search");
  await field.fill("people.*");
  await row(bob, "app.name").waitFor({ state: "detached" });
  await row(bob, "people.ada").waitFor();
  await field.fill("people/>");
  await see(bob, "Invalid filter");
  await field.fill("web sh");
  await see(bob, "No matches");
  await bob.getByLabel("in values").check();
  await row(bob, "app.name").waitFor();
  await field.fill("");
});

step("a key with a time to live goes by itself", async () => {
  // The panel watches the key before it is written: its marker, too, is gone after a second.
  await bob.goto(`${CONSOLE_1}#/bucket/shop/soon.gone`);
  await button(bob, "Create key").click();
  await write(bob, "x");
  await bob.getByLabel("TTL", { exact: true }).fill("1s");
  await button(bob, "Review").click();
  await button(bob, "Save").click();
  await see(bob, "Key expired");
});

step("who may only read is offered nothing else", async () => {
  const page = await as("reader", "#/bucket/shop/app.name");
  await page.locator("pre.value", { hasText: "web shop" }).waitFor();
  await see(page, "read-only");
  for (const name of ["New key", "Edit", "Delete", "Rename", "Import"]) assert.equal(await button(page, name).count(), 0, name);
  await button(page, "Settings").click();
  assert.ok(await page.getByLabel("Description").isDisabled());
  for (const name of ["Save", "Delete bucket…"]) assert.equal(await button(page, name).count(), 0, name);
  await page.keyboard.press("Escape");
  await page.getByText("History", { exact: true }).click();
  await page.locator(".history tbody tr").nth(1).waitFor();
  assert.equal(await button(page, "Restore").count(), 0);
});

let notes;

step("a bucket's settings are changed, also to a TTL below its duplicate window", async () => {
  notes = await as("ada");
  await button(notes, "New bucket").click();
  await notes.getByLabel("Name").fill("notes");
  await notes.getByLabel("Marker TTL").fill("1s");
  await button(notes, "Create").click();
  for (const ttl of ["30s", ""]) {
    await button(notes, "Settings").click();
    await notes.locator("input[name=ttl]").fill(ttl);
    await button(notes, "Save").click();
    await notes.getByRole("dialog").waitFor({ state: "detached" });
  }
});

step("indenting JSON changes only white space", async () => {
  await saveNew(notes, "ids", '{"b":9007199254740993,"1":[1.50,{ }],"s":"\\", {"}');
  await button(notes, "Edit").click();
  await editor(notes).waitFor();
  await button(notes, "Indent").click();
  await button(notes, "Review").click();
  await button(notes, "Save").click();
  await see(notes, /^Revision 2$/);
  assert.equal(await notes.locator("pre.value").textContent(), '{\n  "b": 9007199254740993,\n  "1": [\n    1.50,\n    {}\n  ],\n  "s": "\\", {"\n}');
});

step("a value is copied, also without the clipboard API, as over plain HTTP", async () => {
  await saveNew(notes, "word", "to copy");
  await notes.evaluate(() => Object.defineProperty(navigator, "clipboard", { value: undefined }));
  await button(notes, "Copy").click();
  await see(notes, "Copied.");
  const field = notes.getByLabel("Filter or search");
  await field.press("Control+v");
  assert.equal(await field.inputValue(), "to copy");
  await field.fill("");
});

step("a key keeps its TTL when it is duplicated, renamed and edited", async () => {
  await saveNew(notes, "token", "secret");
  await button(notes, "Edit").click();
  await editor(notes).waitFor();
  await notes.getByLabel("TTL", { exact: true }).fill("1h");
  await button(notes, "Review").click();
  await button(notes, "Save").click();
  await see(notes, "expires at");
  for (const [verb, name] of [["Duplicate", "second"], ["Rename", "third"]]) {
    await button(notes, verb).click();
    await notes.getByLabel("New name").fill(name);
    await button(notes, "Preview").click();
    await button(notes.getByRole("dialog"), verb).click();
    await notes.locator("h2.key", { hasText: name }).waitFor();
    await see(notes, "expires at");
  }
  await button(notes, "Edit").click();
  await write(notes, "changed");
  await button(notes, "Review").click();
  await button(notes, "Save").press("h"); // The shortcut for the history must not drop the draft.
  await button(notes, "Save").click();
  await notes.locator("pre.value:not(.diff)", { hasText: "changed" }).waitFor();
  await see(notes, "expires at");
});

step("the list stays in place when a key is opened, and the bucket's name stays whole", async () => {
  // On a busy machine, a warning of a slow server may appear above the view.
  const top = () => notes.getByRole("listbox").evaluate((e) => e.getBoundingClientRect().y - e.closest("main").getBoundingClientRect().y);
  for (const width of [1024, 1800, 1280]) {
    await notes.setViewportSize({ width, height: 800 });
    await button(notes, "Close").click();
    await notes.locator("h2.key").waitFor({ state: "detached" });
    const before = await top();
    await row(notes, "word").click();
    await notes.locator("h2.key").waitFor();
    assert.equal(await top(), before, `at ${width} pixels`);
    assert.ok(await notes.locator(".keys h1").evaluate((h) => h.scrollWidth <= h.clientWidth), `the name is cut at ${width} pixels`);
  }
});

const upload = (page, buffer) => page.locator("input[type=file]").setInputFiles({ name: "a.yaml", mimeType: "text/yaml", buffer });

step("YAML is checked, binary is shown as bytes, and a change at its end is noticed", async () => {
  await saveNew(notes, "blob", "a: 1\nb: 2\n");
  await button(notes, "Edit").click();
  await write(notes, "a: [");
  await see(notes, "Invalid YAML");
  await upload(notes, Buffer.alloc(70_000));
  await see(notes, "Replace with a file");
  await button(notes, "Review").click();
  await button(notes, "Save").click();
  await notes.locator("pre.value:not(.diff)", { hasText: "000000 00 00" }).waitFor();
  await button(notes, "Edit").click();
  await upload(notes, Buffer.alloc(70_001));
  await notes.getByText("The current value is binary").waitFor({ state: "detached" });
  await button(notes, "Review").click();
  await see(notes, "The values differ");
  await button(notes, "Save").click();
  await button(notes, "Edit").waitFor();
});

step("an import refuses a file that is not in UTF-8", async () => {
  await button(notes, "Import").click();
  await upload(notes, Buffer.from("name: café", "latin1"));
  await see(notes, "Save it as UTF-8");
});

step("an import refuses YAML that would lose text, and a nonstandard key survives export and import", async () => {
  const preview = async (text) => {
    await notes.getByLabel("Or paste its contents").fill(text);
    await button(notes, "Preview").click();
  };
  for (const [text, problem] of [
    ["a: 1\npassword: !secret x", "Line 2: unsupported YAML tag !secret"],
    ["blank:\ncolor: #ff0000", "Line 2: color has no value"],
    ["a: ! b", "Line 1: unsupported YAML tag !."],
    ["a: &more words", "&more is a YAML anchor"],
    ['"user:1": x', 'invalid key "user:1"'],
    ['"user.*": {base64: eA==, nonstandard_key: true}', 'invalid key "user.*"'],
  ]) {
    await preview(text);
    await see(notes, problem);
  }
  await preview('"user:1": {base64: eA==, nonstandard_key: true}\nbytes: !!binary aGk=\nport: &p !!int 080\nsame: *p');
  await button(notes.getByRole("dialog"), "Import").click();
  for (const [key, value] of [["user:1", "x"], ["bytes", "hi"], ["same", "080"]]) await row(notes, key).getByText(value, { exact: true }).waitFor();
  await button(notes, "Export").click();
  const download = notes.waitForEvent("download");
  await button(notes.getByRole("dialog"), "Export").click();
  assert.match(await readFile(await (await download).path(), "utf8"), /^user:1:\n  base64: eA==\n  nonstandard_key: true$/m);
  await notes.context().close();
});

step("a user who may write one branch can add keys to it", async () => {
  const page = await as("writer", "#/bucket/notes");
  await saveNew(page, "team.lead", "ada");
  await row(page, "word").click();
  await page.locator("pre.value", { hasText: "to copy" }).waitFor();
  assert.equal(await button(page, "Edit").count(), 0);
  await page.context().close();
});

step("a large bucket is no more trouble than a small one", async (t) => {
  await control("filled");
  const page = await as("ada");
  await see(page, "many");
  const lap = async (what, f) => {
    const start = performance.now();
    await f();
    t.diagnostic(`${what}: ${Math.round(performance.now() - start)} ms`);
  };
  const keys = Number(CONSOLE_KEYS);
  const last = keys - 1;
  const count = (n) => n.toLocaleString("en-US");
  let ranges = 0;
  const session = await page.context().newCDPSession(page);
  await session.send("Network.enable");
  session.on("Network.webSocketFrameSent", (f) => (ranges += Buffer.from(f.response.payloadData, "base64").includes("CLEAT.RANGE.KV_many")));
  // The observer sees the progress however briefly it is shown. It also times the first keys, from the click to the
  // frame that shows them, because the test driver's own polling takes longer than that.
  await page.evaluate(() => {
    let clicked;
    addEventListener("click", (e) => (clicked = e.timeStamp), { capture: true, once: true });
    const note = () => {
      window.progress = document.querySelector(".keys .loading")?.textContent ?? window.progress;
      if (!document.querySelector('[role="option"]')?.textContent.includes("users.r00.u0000000")) return;
      window.firstKeys ??= new Promise((painted) => requestAnimationFrame(() => setTimeout(() => painted(performance.now() - clicked))));
    };
    new MutationObserver(note).observe(document.body, { childList: true, subtree: true, characterData: true });
  });
  await page.getByRole("link", { name: "many" }).click();
  await row(page, "users.r00.u0000000").waitFor();
  t.diagnostic(`first keys: ${Math.round(await page.evaluate(() => window.firstKeys))} ms`);
  await lap("their values", () => row(page, "users.r00.u0000000").getByText("0", { exact: true }).waitFor());
  assert.equal(ranges, 1, "the first keys come from one range request");
  assert.equal(await page.evaluate(() => window.progress), `Loading ${count(keys)} keys…`);
  assert.deepEqual(await page.locator(".columns span").allTextContents(), ["Key", "Value", "Modified"]);
  await lap("last keys", async () => {
    await page.getByRole("listbox").focus();
    await page.keyboard.press("End");
    await row(page, `users.r49.u0${last}`).getByText(String(last), { exact: true }).waitFor();
  });
  assert.ok((await page.getByRole("option").count()) < 60, "more is drawn than is visible");
  await lap("tree", async () => {
    await page.getByText("Tree", { exact: true }).click();
    await row(page, "users").getByText(count(keys)).waitFor();
  });
  await lap("a branch of it", async () => {
    await row(page, "users").click();
    await row(page, "users.r07").getByText(count(keys / 50)).waitFor();
  });
  const heap = await page.evaluate(() => performance.memory.usedJSHeapSize);
  t.diagnostic(`memory of the page: ${Math.round(heap / 2 ** 20)} MiB`);
  assert.ok(heap < 300 * 2 ** 20, `the page takes ${heap} bytes`);
  await page.context().close();
});

step("an audited bucket shows who wrote a key, and why", async () => {
  const page = await as("bob");
  await page.getByRole("link", { name: "audited" }).click();
  await openKey(page, "k");
  await see(page, 'by ada@APP "loader"');
  await page.getByText("History", { exact: true }).click();
  await page.locator(".history .writer", { hasText: "ada@APP" }).getByText("<b>initial</b>").waitFor();
  await page.context().close();
});

step("an edit records its reason, and warns of a value that contradicts a nested file's shape", async () => {
  const page = await as("bob");
  await page.getByRole("link", { name: "audited" }).click();
  await saveNew(page, "app._shape", '{"cleat_shape":1,"type":"mapping","items":[{"name":"port","type":"integer"}]}');
  await saveNew(page, "app.port", "5432\n");
  await button(page, "Edit").click();
  await write(page, "54x");
  await button(page, "Review").click();
  await see(page, "its shape has the type integer");
  await page.getByLabel("Reason").fill("größer");
  await button(page, "Save anyway").click();
  await page.locator(".about q", { hasText: "größer" }).waitFor();
  await page.context().close();
});

step("a user who may not check the cluster is not told that it is degraded", async () => {
  const page = await as("reader", "#/cluster");
  await see(page, /^Not checked\.$/);
  await page.context().close();
});

step("streams show what waits", async () => {
  await ada.getByRole("link", { name: "Streams" }).click();
  await ada.getByRole("link", { name: "KV_shop" }).click();
  await see(ada, "ephemeral");
});

const serverCells = (page, name) => page.locator(".scroll").getByRole("row").filter({ has: page.getByText(name, { exact: true }) }).locator("td:not(:first-child)").allTextContents();

step("the timeline names writers, shows any moment, and rolls back after a preview", async () => {
  await control("mistakes");
  const page = await as("ada", "#/bucket/config");
  await button(page, "Timeline").click();
  const changes = page.getByRole("listbox", { name: "Changes" }).getByRole("option");
  const change = (revision) => changes.filter({ has: page.getByText(`#${revision}`, { exact: true }) });
  const past = page.getByRole("listbox", { name: "Keys at this moment" }).getByRole("option");
  const show = async (moment, filter = "") => {
    await page.getByLabel("Key filter").fill(filter);
    await page.getByLabel("Moment", { exact: true }).fill(moment);
    await button(page, "Show").click();
  };
  assert.match(await change(255).innerText(), /put\s+db\.host\s+wrong[^]*bob@APP "deploy"\s*<b>migration<\/b>/);
  assert.match(await change(256).innerText(), /delete\s+db\.port/);
  await see(page, "200 changes loaded");
  await button(page, "Load older").click();
  await see(page, /^258 changes$/); // The purged value is listed as erased.

  await change(255).click();
  await page.locator(".detail .removed", { hasText: "db1" }).waitFor();
  await button(page, "Previous revision").click();
  await see(page, "4 keys at revision 254");
  assert.deepEqual(await past.locator(".glance").allInnerTexts(), ["250", "db1", "5432", "erased by a purge"]);

  // A key that changes after the preview stops the whole transaction.
  await button(page, "Roll back to here…").click();
  await see(page, "token (purged)");
  assert.deepEqual(await page.locator(".changes .key").allInnerTexts(), ["db.host", "db.port", "stray"]);
  const other = await as("bob", "#/bucket/config");
  await saveNew(other, "db.port", "6000");
  await button(page, "Roll back 3 keys").click();
  await see(page, "A key changed after the preview");
  assert.match(await row(other, "db.host").innerText(), /wrong/);
  await button(page, "Preview again").click();
  await button(page, "Roll back 3 keys").click();
  await see(page, "Rolled back 3 keys.");
  await row(other, "db.host").getByText("db1").waitFor();
  await row(other, "db.port").getByText("5432").waitFor();
  await row(other, "stray").waitFor({ state: "detached" });
  assert.match(await change(262).innerText(), /delete\s+stray[^]*ada@APP/);

  // The rollback was one transaction, so the timeline has no moment inside it.
  assert.equal(await changes.filter({ hasText: "transaction from #260" }).count(), 3);
  await change(260).click();
  await see(page, "config at revision 262");
  await page.locator(".detail .removed", { hasText: "wrong" }).waitFor();
  await button(page, "Before this transaction").click();
  await see(page, "keys at revision 259");
  await show("260");
  await see(page, "Use revision 259 (before it) or 262 (after it)");
  assert.equal(await button(page, "Roll back to here…").count(), 0);
  await show("260", "db.host");
  await button(page, "Roll back to here…").waitFor();

  await show("2d ago");
  await see(page, "outside the retention window; the oldest available moment is");
  await show("yesterday");
  await see(page, "Invalid moment");
  await show("7", "counter");
  await see(page, "1 key at revision 7");
  await change(251).waitFor();

  // A value of max_payload bytes leaves no room for the headers of a transaction.
  await control("overwrite-large");
  await show("263", "large");
  await see(page, "1 key at revision 263");
  await button(page, "Roll back to here…").click();
  await button(page, "Roll back 1 key").click();
  await see(page, "Rolled back 1 key.");
  await control("check-large");
  await page.context().close();
  await other.context().close();
});

step("retention and audit are turned on in the settings, and the history then reads the window", async () => {
  const page = await as("ada");
  await button(page, "New bucket").click();
  await page.getByLabel("Name").fill("kept");
  await page.locator("input[name=history]").fill("1");
  await button(page, "Create").click();
  await saveNew(page, "host", "good");
  await button(page, "Settings").click();
  await page.getByLabel("Retention window").fill("1h");
  await page.getByLabel("Compact after").fill("2h");
  await page.getByLabel("Audit").check();
  await button(page, "Save").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await button(page, "Edit").click();
  await write(page, "bad");
  await button(page, "Review").click();
  await button(page, "Save").click();
  await page.getByText("History", { exact: true }).click();
  await page.locator(".history .writer", { hasText: "ada@APP" }).waitFor();
  await button(page, "Restore").click();
  await page.getByRole("dialog").getByRole("button", { name: "Restore" }).click();
  await row(page, "host").getByText("good").waitFor();
  await see(page, /undo covers the last \d+ \w+ \(.*B of old values\)/);
  await button(page, "Settings").click();
  assert.equal(await page.getByLabel("Compact after").inputValue(), "2h");

  await page.locator("input[name=ttl]").fill("1h");
  await button(page, "Save").click();
  await see(page, /The TTL discards 1 key within/);
  await button(page, "Discard and save").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await button(page, "Timeline").click();
  await page.getByRole("listitem").filter({ hasText: /TTL: none → 1h.*ada@APP/ }).getByRole("button").click();
  await page.getByRole("listbox", { name: "Keys at this moment" }).getByText("good").waitFor();
  await page.context().close();
});

step("a system user lands on the cluster view, which shows each server's file system", async () => {
  const page = await as("sys");
  await page.locator(".disk meter").nth(2).waitFor();
  const { blocks, bsize } = await statfs(tmpdir());
  assert.equal(Number(await page.locator(".disk meter").first().getAttribute("max")), blocks * bsize);
  await page.context().close();
});

step("the cluster view tells of a server that is gone, and the work goes on", async () => {
  await ada.getByRole("link", { name: "Cluster" }).click();
  await see(ada, /^Healthy\.$/);
  assert.deepEqual(await serverCells(ada, "n1"), Array(8).fill("unknown")); // Only the system account sees other servers.
  await button(ada, "Show all servers…").click();
  await signIn(ada.getByRole("dialog"), "sys");
  await ada.getByText("Messages per second").waitFor();
  await control("kill", 2);
  await see(ada, "server n2 is unreachable");
  assert.deepEqual(await serverCells(ada, "n2"), Array(8).fill("unknown"));
  await saveNew(bob, "after.loss", "still here");
  await control("start", 2);
  await see(ada, /^Healthy\.$/);
});

step("a page whose own server is killed goes on when it is back", async () => {
  const cluster = await as("ada", "#/cluster", CONSOLE_1);
  await see(cluster, /^Healthy\.$/);
  await control("kill", 1);
  await see(bob, "Reconnecting…");
  await see(cluster, "Connection lost.");
  await ada.getByRole("link", { name: "Buckets" }).click();
  await ada.getByRole("link", { name: "shop", exact: true }).click();
  await saveNew(ada, "meanwhile", "written while it was away");
  await control("start", 1);
  await row(bob, "meanwhile").waitFor();
  await see(cluster, /^Healthy\.$/);
});

step("a page without a quorum warns that it may be out of date", async () => {
  const warning = ada.getByRole("alert").filter({ hasText: "Updates of shop have stopped" });
  for (const server of [1, 2]) await control("kill", server);
  await warning.waitFor();
  for (const server of [1, 2]) await control("start", server);
  await warning.waitFor({ state: "detached" });
  await see(await as("ada", "#/cluster"), /^Healthy\.$/);
});

step("locks, leases and sessions are listed and can be ended, and an edit keeps the lease", async () => {
  await control("leases");
  const page = await as("ada", "#/bucket/services/primary");
  await button(page, "Edit").click();
  await write(page, "host-b");
  await button(page, "Review").click();
  await see(page, "The key stays on its lease");
  await button(page, "Save").click();
  await see(page, "Saved as revision");
  await button(page, "Locks and leases").click();
  const lock = page.getByRole("table", { name: "Locks" }).getByRole("row").filter({ hasText: "primary" });
  await lock.getByText("host-b").waitFor();
  await lock.getByText("<b>waiter</b>").waitFor();
  await button(lock, "Release…").click();
  await button(page, "Release").click();
  await lock.waitFor({ state: "detached" });
  const session = page.getByRole("table", { name: "Leases and sessions" }).getByRole("row").filter({ hasText: "members.a" });
  await session.getByText("bob@APP").waitFor();
  await button(session, "End…").click();
  await button(page, "End").click();
  await see(page, "1 key deleted");
  await session.waitFor({ state: "detached" });
  await see(page, "2 leases without keys");
  await page.getByRole("table", { name: "Locks" }).getByRole("link", { name: "report" }).click();
  await see(page, /lock, held with token \d+; 1 waiter/);

  // The end of a long key stays visible.
  const long = "prom.scrape_configs.0.static_configs.0.labels.environment.zone";
  await saveNew(page, long, "a");
  const [cell, text] = await Promise.all([".key", ".key bdi"].map((part) => row(page, long).locator(part).boundingBox()));
  assert.ok(text.width > cell.width && text.x + text.width <= cell.x + cell.width + 1);
});

step("a bucket is deleted by who writes its name", async () => {
  await button(ada, "Settings").click();
  await button(ada, "Delete bucket…").click();
  assert.ok(await button(ada, "Delete bucket").isDisabled());
  await ada.getByLabel("Type shop to confirm").fill("shop");
  await button(ada, "Delete bucket").click();
  await see(ada, "Deleted bucket shop.");
  await ada.getByRole("link", { name: "shop", exact: true }).waitFor({ state: "detached" });
});

step("no window had an error, asked another host, or ran what was stored", () => {
  assert.deepEqual(windows.flatMap((w) => w.wrong), []);
});
