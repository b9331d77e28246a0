// A member for the service discovery suite in test/chaos: it registers once and stays connected.
// Usage: node member.js URLS NAME
import { connect } from "@nats-io/transport-node";
import { Kvm } from "@nats-io/kv";

const [urls, name] = process.argv.slice(2);
const nc = await connect({ servers: urls.split(","), name });
const kv = await new Kvm(nc).open("services");
await kv.put(`members.${name}`, "up");
await nc.closed();
