// Keyv's own tests of a storage adapter, which need vitest.
import { connect } from "@cleatkv/client";
import { KeyvStore } from "@cleatkv/client/keyv";
import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import Keyv from "keyv";
import * as test from "vitest";

const client = await connect(process.env.NATS_URL, { user: "admin", pass: "pw" });
const store = () => new KeyvStore({ client });
test.afterAll(() => client.close());

keyvTestSuite(test, Keyv, store);
keyvIteratorTests(test, Keyv, store);
