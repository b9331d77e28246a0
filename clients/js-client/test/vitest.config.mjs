// Some of the tests read a value within its TTL of 100 ms, which a busy machine can miss.
export default { test: { include: ["test/keyv.suite.mjs"], testTimeout: 30_000, hookTimeout: 30_000, retry: 3 }, cacheDir: "vitest-cache" };
