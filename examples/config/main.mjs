// @ts-check
// Keeps a local copy of the settings below "web.", and prints them after each change.
import { connect } from "@cleatkv/client";

const client = await connect(process.env.NATS_URL ?? "127.0.0.1:4222");
const fleet = await client.bucket("fleet");
const view = await fleet.view("web.>");
for await (const settings of view.updates()) {
  for (const [key, entry] of settings) console.log(`${key} = ${entry.string()}`);
}
