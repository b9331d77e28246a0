// The entry point of ES modules. It re-exports the CommonJS build, so that each class exists once.
import * as transport from "@nats-io/transport-node";
import { useTransport } from "./transport.js";

export * from "./index.js";

useTransport(transport);
