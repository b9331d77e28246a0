// Directories, reports, locks and TTLs, as the real tool writes them. delivery_test.go starts the server and this.
// With CONSOLE_SHOTS set to a directory, it saves a picture of each view there.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { chmod, mkdir, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import { gzipSync } from "node:zlib";
import { chromium } from "playwright-core";

const { CONSOLE_BROWSER, CONSOLE_0, CONSOLE_CLEAT, CONSOLE_DIR, CONSOLE_SHOTS } = process.env;
const options = { cwd: CONSOLE_DIR, env: { ...process.env, XDG_CONFIG_HOME: CONSOLE_DIR, NATS_TIMEOUT: "60s" } };
const run = async (program, ...args) => (await promisify(execFile)(program, args, options)).stdout.trim();
const kv = (line, ...more) => run(CONSOLE_CLEAT, "kv", ...line.split(" "), ...more);

const running = [];
function start(line, ...more) {
  running.push(spawn(CONSOLE_CLEAT, [...line.split(" "), ...more], { ...options, stdio: ["pipe", "ignore", "ignore"] }));
  return running.at(-1);
}

async function files(all) {
  for (const [name, content] of Object.entries(all)) {
    await mkdir(dirname(join(CONSOLE_DIR, name)), { recursive: true });
    await writeFile(join(CONSOLE_DIR, name), content);
  }
}

let browser;
let page;
const wrong = [];

before(async () => {
  const args = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  if (process.getuid?.() === 0) args.push("--no-sandbox");
  browser = await chromium.launch({ executablePath: CONSOLE_BROWSER, args });
  page = await browser.newPage({ viewport: { width: 1366, height: 657 }, reducedMotion: "reduce" });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (e) => wrong.push(e.stack));
  page.on("console", (m) => /Content Security Policy|Refused|Trusted/.test(m.text()) && wrong.push(m.text()));
  await page.clock.setFixedTime(Date.now() + 86_400_000); // The browser's clock is a day ahead of the server's.
  await page.goto(CONSOLE_0);
  await kv("add fleet --history 10 --retain 1h");
});

after(async () => {
  for (const child of running) child.kill("SIGKILL");
  await browser?.close();
});

const go = (hash) => page.goto(`${CONSOLE_0}#/${hash}`);
const see = (text, within = page) => within.getByText(text).first().waitFor();
const button = (name) => page.getByRole("button", { name, exact: true });
const file = (list, name) => page.getByRole("list", { name: list, exact: true }).getByRole("listitem").filter({ has: page.getByText(name, { exact: true }) });
const names = (list) => page.getByRole("list", { name: list, exact: true }).locator(".key").allInnerTexts();

/** fits checks that a dialog stays visible and nothing has to be scrolled sideways, on a desktop and on a phone. */
async function fits(name) {
  for (const width of [375, 1366]) {
    await page.setViewportSize({ width, height: 657 });
    if (CONSOLE_SHOTS) await page.screenshot({ path: join(CONSOLE_SHOTS, `${name}-${width}.png`) });
    const wide = await page.locator("html, .panel, .keys, .hosts, .files, dialog").evaluateAll((all) => all.filter((e) => e.scrollWidth > e.clientWidth).map((e) => e.className));
    for (const dialog of await page.locator("dialog").all()) assert.ok(await dialog.isVisible(), `the dialog at ${width} pixels`);
    assert.deepEqual(wide, [], `${name} at ${width} pixels`);
  }
}

const markup = "<img src=x onerror=alert(1)>.yml";
const long = `teams/${"a-long-name-".repeat(12)}/größe.yml`;
const rules = (limit) => `groups:\n- name: api\n  rules:\n  - alert: Slow\n    expr: latency > ${limit}\n`;

test("an audited history fits a phone", async () => {
  await kv("add audited --history 5 --audit");
  for (const value of ["db1", "db2"]) await kv(`put audited db.host ${value} --message`, "Move the primary to the new rack");
  await kv("del audited db.host --force");
  await kv("put audited db.host db3 --message", `https://git.example.com/commit/${"0123456789".repeat(4)}`);
  await go("bucket/audited");
  await page.getByRole("option").filter({ hasText: "db.host" }).click();
  await see("Revision 4");
  await fits("audited-value");
  await page.getByText("History", { exact: true }).click();
  await button("Restore").first().waitFor();
  await fits("audited-history");
});

test("a directory lists its files, and shows their text", async () => {
  await files({ "rules/api.yml": rules(1), "rules/old.yml": "gone: true\n", "rules/reload.sh": "exit 0\n", "rules/logo.png": Buffer.from([0, 1, 2]),
    [`rules/${markup}`]: "<script>alert(1)</script>\n", [`rules/${long}`]: "a: 1\n", "rules/txt\u202e.exe": "" });
  await mkdir(join(CONSOLE_DIR, "rules/empty"));
  await kv("put fleet files.rules --dir rules");
  await go("bucket/fleet/files.rules");
  await see("A directory with 7 files");
  assert.deepEqual(await names("Files"), [markup, "api.yml", "empty/", "logo.png", "old.yml", "reload.sh", long, "txt\\u{202e}.exe"]);
  for (const [name, text] of [[markup, "<script>alert(1)</script>"], ["api.yml", "latency > 1"], ["logo.png", "00 01 02"]]) {
    await file("Files", name).getByRole("button").click();
    await see(text, file("Files", name));
  }
  assert.equal(await page.locator(".files :is(img, script)").count(), 0);
  assert.equal(await button("Edit").count(), 0);
  await fits("directory");
});

test("the history and the timeline show the differences file by file", async () => {
  await files({ "rules/api.yml": rules(2), "rules/new.yml": "added: true\n", "rules/logo.png": Buffer.from([0, 1, 2, 3]) });
  await rm(join(CONSOLE_DIR, "rules/old.yml"));
  await chmod(join(CONSOLE_DIR, "rules/reload.sh"), 0o755);
  await kv("put fleet files.rules --dir rules");
  await see("latency > 2", file("Files", "api.yml")); // The open file follows the change.
  const check = async (view) => {
    await see("3 changed");
    assert.deepEqual(await names("Changed files"), ["api.yml", "logo.png", "new.yml", "old.yml", "reload.sh"]);
    for (const [name, part, text] of [["api.yml", ".removed", "latency > 1"], ["api.yml", ".added", "latency > 2"], ["new.yml", ".added", "added: true"],
      ["old.yml", ".removed", "gone: true"], ["logo.png", "p", "3 B → 4 B"], ["reload.sh", "small", "file → executable"]]) {
      await file("Changed files", name).locator(part, { hasText: text }).waitFor();
    }
    await fits(view);
  };
  await page.getByRole("radio", { name: "History" }).check();
  await check("history");
  await go("timeline/fleet/2");
  await page.getByRole("heading", { name: /^fleet at / }).waitFor();
  await check("timeline");
});

test("it reads what tar writes, and refuses what the tool refuses", async () => {
  const prefixed = `${"p".repeat(90)}/${"q".repeat(90)}`;
  await files({ [`deep/${prefixed}`]: "deep\n", "odd/a": "a", "text.gz": gzipSync("no tar"), "bomb.gz": gzipSync(Buffer.alloc(200 << 20)) });
  await run("sh", "-ec", `for f in ustar gnu pax; do tar --format=$f -czf $f.gz -C deep .; done
    tar -czf twice.gz --hard-dereference -C odd a a; tar -czPf outside.gz odd/../odd/a; head -c 100 pax.gz >cut.gz
    ln -s /etc odd/link; tar -czf link.gz -C odd link; truncate -s 65M odd/large; tar -czf large.gz -C odd large
    for f in gnu cut; do cp $f.gz $f-padded.gz; truncate -s %10240 $f-padded.gz; done; (cat gnu-padded.gz; echo x) >junk.gz
    tar -b 2048 -czf wide-padded.gz -C deep .; truncate -s +1 wide-padded.gz`);
  const read = "A directory with 1 file";
  for (const [name, text] of Object.entries({
    ustar: read, gnu: read, pax: read, twice: '"a" occurs twice', outside: "is not a plain name", cut: "it cannot be decompressed", link: "is a link",
    "gnu-padded": read, "wide-padded": read, "cut-padded": "it cannot be decompressed", junk: "it cannot be decompressed",
    text: "it does not contain a complete tar", large: "it exceeds the limit of 64 MiB", bomb: "it exceeds the limit of 64 MiB",
  })) {
    await kv(`put fleet tar.${name} --file ${name}.gz`);
    await go(`bucket/fleet/tar.${name}`);
    await see(text, page.locator(".panel", { has: page.locator("h2", { hasText: `tar.${name}` }) }));
    if (text === read) assert.deepEqual(await names("Files"), [prefixed]);
    else await see("000000  1f 8b");
  }
});

test("a bucket of reports is a table of hosts", async () => {
  await kv("add rollout");
  const exporting = (host) => `export fleet files.rules --dir out-${host} --report rollout --host ${host}`;
  const web1 = start(`kv ${exporting("web1.example.com")} --watch`);
  start(`kv ${exporting("web2")} --watch --exec false`);
  await kv(exporting("once"));
  await kv("put rollout note", "no report");
  await kv("put rollout other.0123456789ab", JSON.stringify({ host: "web2", state: "applied", bucket: "fleet" }));
  await kv("put rollout odd.0123456789ab", JSON.stringify({ host: "odd", path: markup, bucket: "fleet", state: "check failed", error: markup, version: null }));
  await go("bucket/rollout");
  const host = (name) => page.getByRole("table", { name: "Hosts" }).getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
  const shows = async (name, ...cells) => {
    let row = host(name);
    for (const [i, text] of cells.entries()) row = row.filter({ has: page.locator(`td:nth-child(${i + 2})`, { hasText: text }) });
    await row.waitFor();
  };
  await shows("web1.example.com", "applied", /^2$/, /^live$/);
  await shows("web2", "reload failed", /^2$/, /^live$/);
  await shows("once", "applied", /^2$/, /^unknown$/);
  await shows("odd", markup, /^unknown$/, /^unknown$/);
  await see("4 hosts");
  await see("2 other keys");
  assert.equal(await page.locator(".hosts tbody tr").count(), 4);

  web1.kill("SIGTERM");
  await shows("web1.example.com", "applied", /^2$/, /^offline$/);
  await fits("hosts");

  await page.getByLabel("Filter or search").fill("failed");
  await host("once").waitFor({ state: "detached" });
  await host("web2").getByRole("link").click();
  await see('"reload failed"', page.locator(".panel"));
  await fits("report");
  await page.getByLabel("Filter or search").fill("");
  await page.getByRole("radio", { name: "List" }).check();
  await page.getByRole("option").filter({ hasText: "no report" }).waitFor();
  await go("bucket/fleet");
  await page.getByRole("option").filter({ hasText: "files.rules" }).waitFor();
  assert.equal(await page.getByRole("radio", { name: "Hosts" }).count(), 0);
});

test("a host is green only at the newest revision of its keys, and its output is text", async () => {
  await kv("add app");
  await kv("add reports");
  await kv("put app web.port 1");
  const report = (host, fields) => kv(`put reports ${host}.0123456789ab`, JSON.stringify({ host, bucket: "app", keys: "web.>", state: "applied", ...fields }));
  const apply = () => kv("export app web.> --file web.json --report reports --host web");
  await apply();
  await kv("put app unrelated 1");
  await report("elsewhere", { bucket: "missing", version: { filter: "web.>", revision: 1 } });
  await report("recreated", { version: { filter: "web.>", revision: 1, epoch: "earlier" } });
  await report("failed", { state: "check failed", output: `${markup}\r\n\x1b[31m  line 2\u202e\n${"x".repeat(300)}\n` });
  await go("bucket/reports");
  const host = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
  await host("web").locator(".good", { hasText: "applied" }).waitFor();
  for (const name of ["elsewhere", "recreated"]) await see("not compared", host(name));
  await see("2 not compared", page.locator(".tally"));
  assert.equal(await page.locator(".hosts .good").count(), 1);
  assert.equal(await page.getByLabel("Output on failed").innerText(), `${markup}\n‹ESC›[31m  line 2‹U+202E›\n${"x".repeat(300)}`);

  await kv("put app web.host a");
  await see("1 behind");
  await see("of 3", host("web"));
  assert.equal(await page.locator(".hosts .good").count(), 0);
  await fits("behind");
  await apply();
  await host("web").locator(".good", { hasText: "applied" }).waitFor();

  await kv("add doomed");
  await kv("put doomed port 1");
  await kv("export doomed port --file orphan.json --report reports --host orphan");
  await host("orphan").locator(".good", { hasText: "applied" }).waitFor();
  await kv("del doomed --force");
  await see("not compared", host("orphan"));

  await kv("edit reports --ttl 1s --force");
  await see("No reports");
});

test("a key that expires without a marker leaves the page, and can come back", async () => {
  await kv("add brief");
  const row = page.getByRole("option").filter({ hasText: "token" });
  await go("bucket/brief/token");
  for (const editing of [false, true]) {
    await kv("put brief token v");
    await row.waitFor();
    await see(/^Revision \d$/);
    if (editing) await button("Edit").click();
    await kv("edit brief --ttl 1s --force");
    await see(editing ? "This key has expired or was removed" : "Key not found");
    await see("No keys yet");
    await kv("edit brief --ttl 1h");
  }
  await button("Review").click();
  await button("Save").click();
  await row.waitFor();
});

test("expired keys also leave a list that is read in pages", async () => {
  await kv("add paged --storage memory");
  for (let part = 0; part < 6; part++) {
    await files({ txn: Array.from({ length: 900 }, (_, i) => `put k${part}.${i} v\n`).join("") });
    await kv("txn paged txn");
  }
  await go("bucket/paged");
  await see("5,400 keys, including delete markers");
  await page.getByRole("option").locator("time").first().waitFor();
  await kv("edit paged --ttl 1s --force");
  await see("No keys yet");
});

test("a difference shows line endings and a byte order mark", async () => {
  await kv("put fleet text", "a\nb\n");
  await kv("put fleet text", "\ufeffa\nb\r\n");
  await go("bucket/fleet/text");
  await page.locator("h2.key", { hasText: "text" }).waitFor();
  await page.getByRole("radio", { name: "History" }).check();
  await see("‹BOM›");
  assert.deepEqual(await page.locator(".diff > span").allTextContents(), ["− a\n", "− b\n", "+ ‹BOM›a\n", "+ b‹CR›\n"]);
  await fits("invisible");
});

test("Escape returns the focus", async () => {
  const escapeTo = async (element) => {
    await page.keyboard.press("Escape");
    await element.and(page.locator(":focus")).waitFor();
  };
  await go("bucket/app/web.port");
  await page.locator("h2.key", { hasText: "web.port" }).waitFor();
  await button("Delete").click();
  await see("1 key to delete");
  await escapeTo(button("Delete"));
  await escapeTo(page.getByRole("listbox"));
  await see("web.port", page.getByRole("option", { selected: true }));
  await page.getByLabel("Filter or search").focus();
  await escapeTo(page.getByRole("listbox"));
  await button("Settings").click();
  await button("Delete bucket…").click();
  await page.getByRole("dialog", { name: /^Delete/ }).waitFor();
  await escapeTo(button("Settings"));
  for (const [name, text] of [["Timeline", "has no retention window"], ["Locks and leases", "Leases and sessions"]]) {
    await button(name).click();
    await see(text);
    await page.evaluate(() => new Promise((done) => requestAnimationFrame(() => setTimeout(done)))); // Shortcuts start after a paint.
    await escapeTo(button(name));
  }
});

test("text has the contrast of WCAG AA on every background, in both themes", async () => {
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    const weak = await page.evaluate(() => {
      const probe = document.body.appendChild(document.createElement("i"));
      const luminance = (name) => {
        probe.style.color = `var(--${name})`;
        const [r, g, b] = getComputedStyle(probe).color.match(/\d+/g).map((c) => (c <= 10 ? c / 255 / 12.92 : ((c / 255 + 0.055) / 1.055) ** 2.4));
        return 0.2126 * r + 0.7152 * g + 0.0722 * b;
      };
      const ratio = (a, b) => (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
      return ["text", "quiet", "main", "good", "warn", "bad"].flatMap((text) => ["page", "raised", "faint", "marked", "good-back", "warn-back", "bad-back"]
        .filter((back) => ratio(luminance(text), luminance(back)) < 4.5).map((back) => `${text} on ${back}`));
    });
    assert.deepEqual(weak, [], colorScheme);
  }
});

test("deleting a held lock warns", async () => {
  await kv("add locks");
  await kv("put locks plain v");
  start("lock locks deploy --ttl 10m -- cat"); // cat ends with its input.
  for (const [key, warnings] of [["deploy", 1], ["plain", 0]]) {
    await go(`bucket/locks/${key}`);
    await page.locator("h2.key", { hasText: key }).waitFor();
    await button("Delete").click();
    const dialog = page.getByRole("dialog");
    await see(warnings ? "deploy is a held lock. Its holder stops." : "1 key to delete", dialog);
    assert.equal(await dialog.getByRole("alert").count(), warnings);
    if (warnings) await fits("lock");
    await button("Cancel").click();
  }
});

test("the remaining time is the server's", async () => {
  await kv("add sessions --marker-ttl 1s --ttl 10h");
  await kv("put sessions own v --ttl 2h");
  await kv("put sessions plain v");
  await kv("put locks leased v --lease", await kv("lease grant locks --ttl 1h"));
  await kv("add copy --mirror sessions");
  for (const [path, text] of [
    ["locks/plain", /^never expires$/],
    ["locks/leased", /^expires in (1 h|5\d min).* unless its lease is renewed$/],
    ["copy/own", /^expiry unknown$/],
    ["sessions/plain", /^expires at .*, in (10 h 0|9 h 5\d) min, by the bucket's TTL$/],
    ["sessions/own", /^expires at .*, in (2 h 0|1 h 5\d) min$/],
  ]) {
    await go(`bucket/${path}`);
    await see(text);
  }
  await kv("touch sessions own --ttl 30m");
  await see(/^expires at .*, in (30|2\d) min \d+ s$/);
  await fits("expiry");
});

test("a rollback does not give a value the TTL of the one that it replaces", async () => {
  await kv("add kept --marker-ttl 1s --ttl 10h --keep-ttl --retain 1h");
  await kv("put kept k good");
  await kv("put kept k wrong --ttl 30m");
  await go("timeline/kept/1");
  await button("Roll back to here…").click();
  await button("Roll back 1 key").click();
  await see("Rolled back 1 key.");
  await go("bucket/kept/k");
  await see(/^expires at .*, in (10 h 0|9 h 5\d) min/);
});

test("the page had no error, and ran nothing that was stored", () => assert.deepEqual(wrong, []));
