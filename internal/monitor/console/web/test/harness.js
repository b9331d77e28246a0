// @ts-check
// The browser, the tool and a faulty link for the tests that scenarios_test.go starts. Each test has a window and a link of its own.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { launch } from "./launch.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("node:net").Socket} Socket */

export const env = /** @type {Record<string, string>} */ (process.env);

const browser = await launch(env.CONSOLE_BROWSER);
after(() => browser.close());

/** kvWith runs a kv command as ada, with a standard input. @type {(input: string, line: string, ...more: string[]) => Promise<string>} */
export async function kvWith(input, line, ...more) {
  const own = { ...env, XDG_CONFIG_HOME: env.CONSOLE_DIR, NATS_TIMEOUT: "60s", NATS_USER: "ada", NATS_PASSWORD: "pw-ada" };
  const result = promisify(execFile)(String(env.CONSOLE_CLEAT), ["kv", ...line.split(" "), ...more], { env: own, maxBuffer: 64 << 20 });
  result.child.stdin?.on("error", () => {}).end(input); // Most commands end without reading it.
  return (await result).stdout;
}

/** @type {(line: string, ...more: string[]) => Promise<string>} */
export const kv = (line, ...more) => kvWith("", line, ...more);

/** @type {(bucket: string, keys: Record<string, unknown>) => Promise<string>} */
export const putAll = (bucket, keys) => kvWith(JSON.stringify(keys), `import ${bucket} - --force`);

/** @type {(bucket: string) => Promise<Record<string, unknown>>} */
export const keysOf = async (bucket) => JSON.parse(await kv(`export ${bucket} -o json`));

/** @param {"kill" | "start" | "reload"} what */
export async function control(what) {
  const r = await fetch(`${env.CONSOLE_CONTROL}/${what}?server=0`);
  assert.ok(r.ok, await r.text());
}

/** request sends an empty request that the tool has no command for, and waits for its reply. @param {string} subject */
export async function request(subject) {
  const { hostname, port } = new URL(String(env.NATS_URL));
  const socket = connect(Number(port), hostname);
  socket.write(`CONNECT {"user":"ada","pass":"pw-ada"}\r\nSUB _INBOX.test 1\r\nPUB ${subject} _INBOX.test 0\r\n\r\n`);
  for await (const data of socket) if (data.includes("MSG _INBOX.test")) return;
  assert.fail(`no reply to ${subject}`);
}

/** Link is a TCP proxy between a window and the server. */
class Link {
  down = false; // new connections are closed
  /** @type {(data: Buffer) => boolean} holds what the server sends, from the first data that it accepts */
  holdFrom = () => false;
  /** @type {(() => void)[] | null} */
  held = null;
  /** @type {Set<Socket>} */
  sockets = new Set();
  server = createServer((client) => (this.down ? client.destroy() : this.relay(client))).listen(0, "127.0.0.1");

  /** @param {Socket} client */
  relay(client) {
    const [host, port] = String(env.CONSOLE_HTTP).split(":");
    const upstream = connect(Number(port), host);
    for (const socket of [client, upstream]) {
      this.sockets.add(socket.setNoDelay());
      socket.on("error", () => {});
    }
    client.pipe(upstream);
    client.on("close", () => upstream.destroy());
    upstream.on("close", () => this.send(() => client.end()));
    upstream.on("data", (data) => {
      if (this.holdFrom(data)) this.hold();
      this.send(() => client.write(data));
    });
  }

  /** @param {() => void} f */
  send(f) {
    if (this.held) this.held.push(f);
    else f();
  }

  /** hold makes the server silent. It still receives requests. */
  hold() {
    this.held ??= [];
  }

  /** holdAt starts to hold at a reply that has a text, and resolves then. @param {string} text */
  holdAt(text) {
    return new Promise((reached) => {
      this.holdFrom = (data) => {
        if (data.includes(text)) reached(undefined);
        return data.includes(text);
      };
    });
  }

  /** cut closes all connections, and refuses new ones. */
  cut() {
    this.down = true;
    for (const socket of this.sockets) socket.destroy();
  }

  heal() {
    const held = this.held ?? [];
    [this.down, this.held, this.holdFrom] = [false, null, () => false];
    for (const f of held) f();
  }
}

export class Window {
  /** @type {string[]} the page's questions so far */
  questions = [];
  accepts = false; // the answer to them

  /** @param {Page} page @param {Link} link */
  constructor(page, link) {
    this.page = page;
    this.link = link;
    this.dialog = page.getByRole("dialog");
    this.editor = page.locator(".cm-content");
    this.url = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (link.server.address()).port}/console/`;
    page.on("dialog", (d) => {
      this.questions.push(d.message());
      void (this.accepts ? d.accept() : d.dismiss());
    });
  }

  /** @param {string} path */
  async open(path, user = "ada") {
    await this.go(path);
    await this.signIn(user);
  }

  /** @param {string} path */
  go(path) {
    return this.page.goto(`${this.url}#/${path}`);
  }

  /** @param {string} user */
  async signIn(user, password = `pw-${user}`) {
    await this.page.getByLabel("User", { exact: true }).fill(user);
    await this.page.getByLabel("Password").last().fill(password);
    await this.page.locator("form").getByRole("button", { name: "Sign in" }).click();
    await this.page.getByLabel("User", { exact: true }).waitFor({ state: "detached" });
    await this.page.locator("header.bar .who").waitFor();
  }

  /** button prefers the open dialog. @param {string | RegExp} name */
  button(name) {
    return this.page.locator("dialog[open], body:not(:has(dialog))").getByRole("button", { name, exact: true }).last();
  }

  /** @param {...(string | RegExp)} names */
  async press(...names) {
    for (const name of names) await this.button(name).click();
  }

  /** @param {string | RegExp} text */
  see(text) {
    return this.page.getByText(text).first().waitFor();
  }

  /** @param {string | RegExp} text */
  lose(text) {
    return this.page.getByText(text).first().waitFor({ state: "detached" });
  }

  /** @param {string} key */
  row(key) {
    return this.page.getByRole("option").filter({ has: this.page.locator(`.key[title="${key}"]`) });
  }

  /** @param {string} text */
  async type(text) {
    await this.editor.click();
    await this.page.keyboard.press("Control+a");
    await this.page.keyboard.insertText(text);
  }

  /** @param {string} text */
  async previewImport(text) {
    await this.press("Import");
    await this.dialog.locator("input[type=file]").setInputFiles({ name: "keys", mimeType: "text/plain", buffer: Buffer.from(text) });
    await this.press("Preview");
  }

  /** @param {string} format */
  async exportAs(format) {
    await this.press("Export");
    await this.dialog.getByLabel(format.toUpperCase()).check();
    const [download] = await Promise.all([this.page.waitForEvent("download"), this.press("Export")]);
    await this.dialog.waitFor({ state: "detached" });
    return readFile(await download.path(), "utf8");
  }
}

/** @type {(name: string, f: (w: Window) => Promise<void>) => void} */
export function scenario(name, f) {
  void test(name, async () => {
    const link = new Link();
    await once(link.server, "listening");
    const page = await browser.newPage({ viewport: { width: 1366, height: 657 }, reducedMotion: "reduce", ignoreHTTPSErrors: true });
    page.setDefaultTimeout(Number(env.CONSOLE_TIMEOUT ?? 60_000));
    /** @type {Error[]} */
    const errors = [];
    page.on("pageerror", (e) => errors.push(e));
    try {
      await f(new Window(page, link));
      assert.deepEqual(errors, []);
    } catch (err) {
      console.log(`The page of "${name}" shows:\n${(await page.locator("body").innerText()).slice(0, 1_500)}`);
      throw err;
    } finally {
      await page.context().close();
      link.cut();
      link.server.close();
    }
  });
}
