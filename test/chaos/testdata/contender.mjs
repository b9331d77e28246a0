// A contender of TestLocks that uses the manual's functions. The test prepends the manual's imports and connect call.
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

const record = (token, event) => appendFileSync(process.env.JOURNAL, `${token} ${event} ${process.pid} JavaScript\n`);

while (!nc.isClosed()) {
  await withLock(nc, "locks", "lock", async (token, held) => {
    for (let i = 0; i < 3 && held(); i++) {
      record(token, "work");
      await putFenced(nc, "locks", "lock", token, "data", `${token}`).then(() => record(token, 0), () => record(token, 1));
      await sleep(200);
    }
  });
}
