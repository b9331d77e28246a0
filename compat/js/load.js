// Prints the number and the bytes of a bucket's initial values, which it watches with the manual's ping interval.
//
//   node load.js URL BUCKET
import { connect } from "@nats-io/transport-node";
import { Kvm } from "@nats-io/kv";

const [servers, bucket] = process.argv.slice(2);
const nc = await connect({ servers, maxReconnectAttempts: -1, pingInterval: 1000, timeout: 20_000 });
const kv = await new Kvm(nc).open(bucket);
const sizes = new Map();
for await (const entry of await kv.watch()) {
  sizes.set(entry.key, entry.value.length);
  if (entry.delta === 0) {
    break;
  }
}
const bytes = [...sizes.values()].reduce((sum, size) => sum + size, 0);
process.stdout.write(`${sizes.size} ${bytes}\n`, () => process.exit(0));
