// @ts-check
// Changes a counter with one request.
import { connect } from "@cleatkv/client";

const client = await connect(process.env.NATS_URL ?? "127.0.0.1:4222");
const stock = await client.bucket("stock");
console.log("JavaScript:", await stock.increment("apples", 5));
await client.close();
