// A user with grants on the bucket "shop" and default options. The arguments are the server's address, the user, and the
// keys that it should see besides its own. Its grant covers at least "cart.>".
import assert from "node:assert/strict";
import { Kvm } from "@nats-io/kv";
import { connect } from "@nats-io/transport-node";

const [servers, user, ...others] = process.argv.slice(2);
const nc = await connect({ servers, user, pass: "pw", maxReconnectAttempts: 0 });
const collect = async (iterator) => {
  const all = [];
  for await (const item of await iterator) all.push(item);
  return all;
};

for (const kv of [await new Kvm(nc).create("shop", { history: 5 }), await new Kvm(nc).open("shop")]) {
  const first = await kv.create("cart.js", "x");
  await kv.update("cart.js", "y", first);
  assert.equal((await kv.get("cart.js")).string(), "y");
  assert.equal((await kv.get("cart.js", { revision: first })).string(), "x");
  assert.deepEqual((await collect(kv.keys())).sort(), ["cart.js", ...others].sort());
  assert.equal((await collect(kv.history({ key: "cart.js" }))).at(-1).string(), "y");
  const watch = await kv.watch({ include: "updates" });
  await kv.delete("cart.js");
  for await (const e of watch) {
    assert.equal(e.key, "cart.js");
    break;
  }
  await kv.purge("cart.js");
  await kv.status();
  if (others.length === 0) {
    await assert.rejects(kv.put("secret", "x"), /may not write the key secret in bucket shop/);
    await assert.rejects(kv.get("secret"), /may not read the key secret in bucket shop/);
  }
}
assert.equal((await collect(new Kvm(nc).list())).length, 1);
await nc.close();
