// Prints a bucket's keys, from a listing or from the initial values of a watch, and then "done". It starts when
// its standard input ends.
//
//   node listing.js URL BUCKET keys|watch
import { text } from "node:stream/consumers";
import { connect } from "@nats-io/transport-node";
import { Kvm } from "@nats-io/kv";

const [servers, bucket, how] = process.argv.slice(2);
const nc = await connect({ servers, maxReconnectAttempts: -1, reconnectTimeWait: 50, ignoreClusterUpdates: true, timeout: 60_000 });
const kv = await new Kvm(nc).open(bucket);
await text(process.stdin);
const keys = [];
if (how === "keys") {
  for await (const key of await kv.keys()) {
    keys.push(key);
  }
} else {
  for await (const entry of await kv.watch()) {
    if (entry.operation === "PUT") {
      keys.push(entry.key);
    }
    if (entry.isUpdate) { // The client already sets this for the last initial value.
      break;
    }
  }
}
process.stdout.write([...keys, "done\n"].join("\n"), () => process.exit(0));
