// What @cleatkv/client builds on. It is no public interface, and changes with each version.
export * from "./bucket.js";
export * from "./contender.js";
export * from "./errors.js";
export * from "./failover.js";
export * from "./lock.js";
export * from "./private.js";
export * from "./renewals.js";
export * from "./transaction.js";
export * from "./values.js";
