/** The short form of the chaos test. `npm run test:chaos` runs more seeds, and longer ones. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { libfaketime, requires } from "../../prerequisites.ts";
import { runChaos } from "./run.ts";

test(
  "all features keep their guarantees through a rolling restart, every kind of fault and a restore",
  requires(libfaketime),
  async (t) => {
    const { violations, report } = await runChaos({ seed: 1, seconds: 30 });
    assert.ok(violations.length === 0, report);
    t.diagnostic(report);
  },
);
