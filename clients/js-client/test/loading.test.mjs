// How programs load the packages.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { it } from "node:test";
import { RequestError } from "@nats-io/transport-node";
import { client } from "./support.mjs";

const require = createRequire(import.meta.url);
const { exports: entries } = require("@cleatkv/client/package.json");
const modules = ["@cleatkv/lock", ...Object.keys(entries).filter((name) => !name.endsWith(".json")).map((name) => join("@cleatkv/client", name))];

it("has each export once, however it is loaded", async () => {
  const found = new Map();
  for (const name of modules) {
    const imported = await import(name);
    assert.ok(Object.keys(require(name)).length > 0, name);
    for (const [key, value] of Object.entries(require(name))) {
      assert.equal(imported[key], value, `${name}: ${key}`);
      assert.equal(found.get(key) ?? value, value, `${name}: ${key}`);
      found.set(key, value);
    }
  }
});

it("loads where require cannot load ES modules, as in Jest and Node.js 20.5", () => {
  const flags = process.features.require_module ? ["--no-experimental-require-module"] : [];
  execFileSync(process.execPath, [...flags, "-e", modules.map((name) => `require("${name}");`).join("")]);
});

it("imports nothing of Node.js for locks", () => {
  const directory = dirname(require.resolve("@cleatkv/client/lock"));
  const sources = readdirSync(directory).filter((name) => name.endsWith(".js")).map((name) => readFileSync(join(directory, name), "utf8"));
  const imports = Array.from(sources.join("").matchAll(/require\("(.*?)"\)/g), ([, name]) => name);
  assert.deepEqual([...new Set(imports.filter((name) => !name.startsWith("./")))], ["@nats-io/nats-core"]);
  assert.doesNotMatch(sources.join(""), /\b(Buffer|process)\.\w/);
});

it("connects with the build of the official client that the program imports", async (t) => {
  const { nc } = await client(t, "admin");
  await assert.rejects(nc.request("nobody.listens", "", { timeout: 30_000 }), RequestError);
});
