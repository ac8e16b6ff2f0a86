/** Tests how the dashboard reads stack traces and combines groups of errors. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { mergeErrorGroups } from "../../../src/dashboard/pure/error-groups.ts";
import {
  exceptionText,
  shortLocation,
  shownException,
  stackLines,
} from "../../../src/dashboard/pure/stack.ts";

const kinds = (...lines: string[]) =>
  stackLines({ type: "MailError", message: "no\n  at noon:1", stack: lines.join("\n") }).map(
    ({ kind }) => kind,
  );

describe("stack traces", () => {
  test("the origin of a JavaScript error is its first frame outside libraries", () => {
    const found = kinds(
      "MailError: no\n  at noon:1",
      "    at JSON.parse (<anonymous>)",
      "    at parse (/app/node_modules/zod/parse.js:3:9)",
      "    at parse (C:\\app\\node_modules\\zod\\parse.js:3:9)",
      "    at render (file:///app/src/mail.ts:12:7)",
      "    at node:internal/main:1:2",
      "    at async handler (/app/src/server/node:s.ts:30:1)",
    );
    assert.deepEqual(found, ["library", "library", "library", "origin", "library", "application"]);
  });

  test("the origin of a Python error is its last frame outside libraries", () => {
    const found = kinds(
      "Traceback (most recent call last):",
      '  File "/app/main.py", line 3, in run',
      '  File "/app/mail.py", line 9, in send',
      "    smtp.send(to)",
      '  File "/usr/lib/python3.12/smtplib.py", line 70, in send',
      "    raise Refused",
      "Refused: 550",
    );
    assert.deepEqual(found, [
      "text",
      "application",
      "origin",
      "application",
      "library",
      "library",
      "text",
    ]);
  });

  test("the copied text has each class, message and frame once", () => {
    const causes = [
      { type: "Timeout", message: "late", stack: "Error: late\n    at b (/b.js:2:1)" },
      { message: "text" },
    ];
    assert.equal(
      exceptionText({
        type: "Error",
        message: "no",
        stack: "Error: no\n    at a (/a.js:1:1)",
        causes,
      }),
      "Error: no\n    at a (/a.js:1:1)\nCaused by: Timeout: late\n    at b (/b.js:2:1)\nCaused by: text",
    );
  });

  test("the error text stands in for a missing exception", () => {
    assert.equal(shownException({}), null);
    assert.deepEqual(shownException({ error: "no" }), { message: "no" });
    assert.deepEqual(shownException({ error: "no\n  at a.js:1" }), {
      message: "no",
      stack: "\n  at a.js:1",
    });
    assert.deepEqual(shownException({ error: "no", exception: { stack: "s" } }), {
      message: "no",
      stack: "s",
    });
  });

  test("a shortened location keeps the file and the line", () => {
    const locations = [
      "file:///srv/app/tasks/mail.ts:12:7",
      "send (/srv/app/mail.js:1:2)",
      "mail.py:9",
    ];
    assert.deepEqual(locations.map(shortLocation), [
      "…/tasks/mail.ts:12:7",
      "send (…/app/mail.js:1:2)",
      "mail.py:9",
    ]);
  });
});

test("equal errors in different states are one group, and the newest group is first", () => {
  const at = (second: number) => `2026-01-01T00:00:0${second}Z`;
  const group = (fingerprint: string, count: number, first: number, last: number) => {
    return {
      fingerprint,
      queue: "mail",
      message: "no",
      count,
      firstAt: at(first),
      lastAt: at(last),
      taskId: `t${last}`,
    };
  };
  assert.deepEqual(
    mergeErrorGroups([
      ["delayed", [group("a", 2, 4, 5)]],
      ["failed", [group("b", 1, 6, 6), group("a", 3, 1, 2)]],
    ]),
    [
      { ...group("b", 1, 6, 6), counts: [["failed", 1]] },
      {
        ...group("a", 5, 1, 5),
        counts: [
          ["delayed", 2],
          ["failed", 3],
        ],
      },
    ],
  );
});
