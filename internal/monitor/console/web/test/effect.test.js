// @ts-check
// The console's effect of a put agrees with the table that the tool's tests check against a server.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { transformWithOxc } from "vite";

const { code } = await transformWithOxc(await readFile("web/src/effect.ts", "utf8"), "effect.ts");
/** @type {typeof import("../src/effect")} */
const { effectOf, ownSession } = await import(`data:text/javascript,${encodeURIComponent(code)}`);

const table = await readFile("../../cli/kvclient/testdata/lifetimes.tsv", "utf8");
const [columns = [], ...rows] = table.trim().split("\n").filter((line) => !line.startsWith("#")).map((line) => line.split("\t"));

const nanos = (text = "-") => (text === "never" ? Infinity : text === "-" ? 0 : Number(text) * 1e9);
const seconds = (/** @type {number} */ time) => (time === Infinity ? "never" : time ? String(time / 1e9) : "-");
const leaseOf = (owner = "-") => (owner === "lease" || owner === "new" ? owner : "");

void test("each put has the recorded effect", () => {
  const puts = rows.map((row) => Object.fromEntries(columns.map((name, i) => [name, row[i]]))).filter(({ write }) => write === "put");
  assert.ok(puts.length > 500);
  for (const r of puts) {
    const rules = { maxAge: nanos(r.bucket_ttl), keyTTLs: r.key_ttls !== "off", keepTTL: r.key_ttls === "keep", ephemeral: r.ephemeral === "yes" };
    const session = r.key_owner === "self" ? ownSession : r.key_owner === "other" ? "other" : "";
    const prior = r.key === "value" ? { ttl: nanos(r.key_ttl), lease: leaseOf(r.key_owner), session } : { ttl: 0, lease: "", session: "" };
    const e = effectOf(rules, prior, { ttl: nanos(r.write_ttl), lease: leaseOf(r.write_lease) });
    const got = [e.result, seconds(e.ttl), e.result === "refused" ? "-" : e.expiry, seconds(e.after), e.lease || (e.session ? "self" : "-")];
    assert.deepEqual(got, [r.result, r.ttl, r.expiry, r.after, r.owner], JSON.stringify(r));
  }
});
