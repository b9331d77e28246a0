// A reader, a writer and a watcher with the permissions that docs/subject-permissions.md names. The server's address is the
// argument; the bucket is there. Any refusal is an error.
import assert from "node:assert/strict";
import { Kvm } from "@nats-io/kv";
import { connect } from "@nats-io/transport-node";

async function as(user, run) {
  const nc = await connect({ servers: process.argv[2], user, pass: "pw", inboxPrefix: `_INBOX_${user}`, maxReconnectAttempts: 0 });
  const refused = [];
  (async () => {
    for await (const s of nc.status()) {
      if (s.type === "error") {
        refused.push(String(s.error));
      }
    }
  })();
  await run(await new Kvm(nc).open("shop", { allow_direct: true })); // Else it asks by STREAM.MSG.GET.
  await nc.flush();
  assert.deepEqual(refused, [], `${user} was refused`);
  await nc.close();
}

await as("writer", async (kv) => {
  await kv.put("cart.1", "x");
  const revision = await kv.create("cart.2", "x");
  await kv.update("cart.2", "y", revision);
  await kv.delete("cart.2");
  await kv.create("cart.2", "again");
  await kv.purge("cart.2");
  assert.equal((await kv.get("cart.1")).string(), "x");
});
await as("reader", async (kv) => {
  const e = await kv.get("cart.1");
  assert.equal((await kv.get("cart.1", { revision: e.revision })).string(), "x");
  await kv.status();
});
await as("watcher", async (kv) => {
  const keys = [];
  for await (const key of await kv.keys()) {
    keys.push(key);
  }
  assert.deepEqual(keys, ["cart.1"]);
  for await (const _ of await kv.history({ key: "cart.1" })) {}
  const watch = await kv.watch({ key: "cart.*" });
  for await (const e of watch) {
    assert.equal(e.key, "cart.1");
    break;
  }
  await watch.stop();
});
