// The first connect and reconnects, against stand-ins for servers that misbehave. test/clients has real clusters.
import assert from "node:assert/strict";
import dns from "node:dns/promises";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "@cleatkv/client";
import { client, listen, login, proxy, reject, until } from "./support.mjs";

const url = process.env.NATS_URL;

/** standIn greets like a server with these peers, and calls `answer` with each connection that sends a login. */
async function standIn(t, answer, peers = []) {
  const logins = [];
  const server = await listen(t, (socket) => {
    socket.write(`INFO ${JSON.stringify({ version: "2.15.0", headers: true, max_payload: 1 << 20, connect_urls: peers })}\r\n`);
    socket.once("data", () => answer(socket, logins.push(performance.now())));
  });
  return { ...server, logins };
}

const denying = (socket) => socket.end("-ERR 'Authorization Violation'\r\n");
const full = (socket) => socket.end("-ERR 'maximum connections exceeded'\r\n");
const flapping = (socket) => socket.end("PONG\r\n");

async function connected(t, urls, options) {
  const opened = await connect(urls, { ...login("app"), noRandomize: true, ...options });
  t.after(() => opened.close());
  return opened;
}

describe("connect", { concurrency: true, timeout: 60_000 }, () => {
  it("reports a wrong login after one attempt on each server", async (t) => {
    await reject({ code: "refused", message: /authorization/i }, connect(url, { ...login("app"), pass: "wrong" }));
    await reject({ code: "refused", message: /tls/ }, connect(url.replace("nats:", "tls:"), login("app")));
    await reject({ code: "refused", message: /no seed/ }, connect(url, { authenticator: () => assert.fail("no seed") }));
    const peers = [(await listen(t, () => {})).url];
    const servers = await Promise.all([0, 1, 2].map(() => standIn(t, denying, peers)));
    peers.push(...servers.map((server) => server.url));
    await reject({ code: "refused", message: /authorization/i }, connect(servers[0].url, login("app")));
    await sleep(1000);
    assert.ok(servers.every(({ logins }) => logins.length <= 1));
  });

  it("passes over silent addresses", async (t) => {
    const silent = await Promise.all(Array.from({ length: 20 }, async () => (await listen(t, () => {})).url));
    const opened = await connect([...silent, url.replace("127.0.0.1", "app:%70w@localhost")], { noRandomize: true });
    const b = await opened.bucket("js");
    await opened[Symbol.asyncDispose]();
    await reject({ code: "refused", message: /closed/ }, b.put("k", ""));
  });

  it("obeys its timeout and its signal in each phase, and leaves no socket", async (t) => {
    for (const server of [await listen(t, (socket) => socket.resume()), await standIn(t, () => {}), await standIn(t, full)]) {
      await reject({ code: "timeout" }, connect(server.url, { timeout: 300 }));
      await reject({ name: "TimeoutError" }, connect(server.url, { timeout: Infinity, signal: AbortSignal.timeout(300) }));
      await until(() => server.sockets.every((socket) => socket.destroyed));
    }
  });

  it("moves on from servers that refuse it, to a distant one that they advertise", async (t) => {
    const distant = await proxy(t, 300);
    for (const answer of [denying, full]) {
      const near = await Promise.all([0, 1].map(async () => (await standIn(t, answer, [distant.url])).url));
      assert.equal((await connected(t, near)).nc.getServer(), distant.url);
    }
  });

  it("returns to a distant server while the near ones refuse it", async (t) => {
    const distant = await proxy(t, 1000);
    const near = await Promise.all([denying, full, flapping, flapping].map((answer) => standIn(t, answer)));
    const b = await (await connected(t, [...near.map((server) => server.url), distant.url])).bucket("js");
    distant.cut();
    assert.equal(await b.get("none"), null);
  });

  it("backs off with jitter, and names the cause", async (t) => {
    const servers = await Promise.all([0, 1, 2, 3].map(() => standIn(t, full)));
    await reject({ code: "timeout", message: /maximum connections/ }, ...servers.map((server) => connect(server.url, { timeout: 7000 })));
    for (const { logins } of servers) assert.ok(logins.length >= 2 && logins.length <= 7, `${logins}`);
    const spans = servers.map(({ logins }) => logins.at(-1) - logins[0]);
    assert.ok(Math.max(...spans) - Math.min(...spans) > 20, `${spans}`);
  });

  it("waits for a server that is slow to greet, or to check the login", async (t) => {
    const servers = [await proxy(t, 3000), await standIn(t, (socket) => setTimeout(() => socket.write("PONG\r\n"), 2500))];
    await Promise.all(servers.map((server) => connected(t, server.url)));
  });

  it("waits for a slow lookup, but not again in a reconnect", async (t) => {
    const [relay, { lookup }] = [await proxy(t), dns];
    let lookups = 0;
    t.mock.method(dns, "lookup", (name, options) => {
      if (name !== "slow.test") return lookup(name, options);
      lookups++;
      return lookups === 1 ? sleep(3500, [{ address: "127.0.0.1" }]) : new Promise(() => {});
    });
    const b = await (await connected(t, `slow.test:${relay.port}`)).bucket("js");
    relay.cut();
    assert.equal(await b.get("none"), null);
    assert.equal(lookups, 2);
  });

  it("stops dialing when it is closed", async (t) => {
    for (const close of [(opened) => opened.close(), (opened) => opened.nc.close()]) {
      const relay = await proxy(t);
      const opened = await client(t, "app", relay.url);
      relay.down = true;
      relay.cut();
      await until(() => relay.sockets.length > 2);
      await close(opened);
      await until(() => relay.sockets.every((socket) => socket.resume().destroyed));
    }
  });
});
