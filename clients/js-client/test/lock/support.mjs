// What the tests of writes share.
import assert from "node:assert/strict";
import { connect, headers } from "@nats-io/transport-node";

const connections = [];
export async function login(user, servers = process.env.NATS_URL) {
  const connection = await connect({ servers, user, pass: "pw" });
  connections.push(connection);
  return connection;
}
export const nc = await login("app");
export const long = { ttl: 3_600_000 };
export const patient = { timeout: 10_000 };

export const get = async (key) => (await nc.request(`$JS.API.DIRECT.GET.KV_js.$KV.js.${key}`, "", patient)).string();
export const put = (key, value) => nc.request(`$KV.js.${key}`, value, patient);
export const putting = (value, ...keys) => (tx) => keys.forEach((key) => tx.put(key, value));

export function remove(key) {
  const operation = headers();
  operation.set("KV-Operation", "DEL");
  return nc.request(`$KV.js.${key}`, "", { ...patient, headers: operation });
}

export async function increment(tx, key, by = 1) {
  const count = Number((await tx.get(key))?.string() ?? 0) + by;
  tx.put(key, `${count}`);
  return count;
}

export async function create(bucket, config) {
  const body = JSON.stringify({ name: `KV_${bucket}`, subjects: [`$KV.${bucket}.>`], max_msgs_per_subject: 1, ...config });
  const reply = await (await login("admin")).request(`$JS.API.STREAM.CREATE.KV_${bucket}`, body, patient);
  assert.equal(reply.json().error, undefined);
}

/** hanging returns a connection whose batches are not delivered until resume, as on a hung server, if hangs selects them. */
export function hanging(real, hangs) {
  const members = [];
  const delayed = [];
  return {
    isClosed: () => real.isClosed(),
    isDraining: () => real.isDraining(),
    publish: (...member) => members.push(member),
    async request(subject, body, options) {
      if (!options.headers?.has("Nats-Batch-Commit")) return real.request(subject, body, options);
      const batch = members.splice(0);
      const deliver = () => {
        for (const member of batch) real.publish(...member);
        return real.request(subject, body, options);
      };
      if (!await hangs(options.headers)) return deliver();
      delayed.push(deliver);
      throw new Error("timeout");
    },
    resume: () => Promise.all(delayed.splice(0).map(async (deliver) => (await deliver()).json())),
  };
}

export const closeAll = () => Promise.all(connections.map((connection) => connection.close()));
