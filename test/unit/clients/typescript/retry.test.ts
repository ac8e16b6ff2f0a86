import assert from "node:assert/strict";
import { test } from "node:test";
import { decideRetry, isAmbiguous } from "../../../../src/clients/typescript/retry.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { type ErrorCode, errorCodes } from "../../../../src/common/base/errors.ts";

const codes = Object.keys(errorCodes) as ErrorCode[];

test("every code of the table is retried as its retry column says", () => {
  for (const code of codes) {
    const { retry } = errorCodes[code];
    const first = decideRetry({ code, attempts: 1, isRepeatable: true });
    const unsafe = decideRetry({ code, attempts: 1, isRepeatable: false });
    const second = decideRetry({ code, attempts: 2, isRepeatable: true });
    const all = [first, second, unsafe];
    if (retry === "never" || code === "insufficient_storage" || code === "upgrading") {
      assert.deepEqual(all, ["give up", "give up", "give up"], code);
    } else if (retry === "there" || retry === "elsewhere") {
      assert.deepEqual(all, ["elsewhere", "elsewhere", "elsewhere"], code);
    } else if (retry === "later") assert.deepEqual(all, ["later", "later", "later"], code);
    else if (retry === "once") assert.deepEqual(all, ["later", "give up", "give up"], code);
    else assert.deepEqual(all, ["later", "later", "give up"], code);
  }
});

test("a request that is not repeatable is given up exactly when it may have taken effect", () => {
  for (const code of codes.filter(isAmbiguous)) {
    assert.equal(decideRetry({ code, attempts: 1, isRepeatable: false }), "give up", code);
  }
});

test("the client leaves a node that repeatedly reports no leader", () => {
  const tries = constants.clientNoLeaderAttempts;
  assert.equal(
    decideRetry({ code: "no_leader", attempts: tries - 1, isRepeatable: true }),
    "later",
  );
  assert.equal(
    decideRetry({ code: "no_leader", attempts: tries, isRepeatable: true }),
    "elsewhere",
  );
});

test("the SDK's own codes are not retried", () => {
  for (const code of ["closed", "canceled"] as const) {
    assert.equal(decideRetry({ code, attempts: 1, isRepeatable: true }), "give up");
  }
});
