// @ts-check
// Registers the address of a service for as long as it runs.
import { once } from "node:events";
import { connect } from "@cleatkv/client";

const stopped = Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
const client = await connect(process.env.NATS_URL ?? "127.0.0.1:4222");
const services = await client.bucket("services");
const registration = await services.register("members.api1", "10.0.0.1:8080");
console.log("registered");
await stopped;
await registration.close();
await client.close();
