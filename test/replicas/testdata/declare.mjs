// Creates or changes a bucket or an object store without naming a replica count: declare.mjs WAY NAME.
import { connect as connectPackage } from "@cleatkv/client";
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { connect } from "@nats-io/transport-node";

const [way, name] = process.argv.slice(2);
const [url] = process.env.NATS_URL.split(",");
if (way.startsWith("package")) {
  const client = await connectPackage(url);
  await client.bucket(name, way === "package-one" ? { create: true, replicas: 1 } : { create: true });
  await client.close();
} else {
  const nc = await connect({ servers: url });
  const js = jetstream(nc, { timeout: 30_000 });
  if (way === "bucket") await new Kvm(js).create(name);
  else if (way === "objects") await new Objm(js).create(name);
  else await (await jetstreamManager(nc, { timeout: 30_000 })).streams.update(`KV_${name}`, { num_replicas: 1, description: "edited" });
  await nc.close();
}
