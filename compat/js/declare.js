// Starts as a program that declares its bucket and object store every time: declare.js BUCKET KEY. See upgrade_defaults_test.go.
import { jetstream } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { connect } from "@nats-io/transport-node";

const [bucket, key] = process.argv.slice(2);
const nc = await connect({ servers: process.env.CLEAT_COMPAT_URL });
const kv = await new Kvm(jetstream(nc, { timeout: 30_000 })).create(bucket, { history: 5 });
await kv.put(key, "v");
await new Objm(jetstream(nc, { timeout: 30_000 })).create(bucket);
await nc.close();
