import assert from "node:assert/strict";
import { test } from "node:test";
import { environmentError } from "../../../../src/cli/exit-codes.ts";
import { explainError, systemErrorOf } from "../../../../src/common/base/system-errors.ts";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { describeError, exitCodeOf } from "../../../../src/server/config/exit-code.ts";

function errorOf(code: string, syscall = "open", errno = -1): Error {
  return Object.assign(new Error(`${code}: ${syscall} '/x'`), { code, syscall, errno });
}

/** Each error with the exit codes of a server command and a client command, and its advice. */
const cases: readonly (readonly [Error, number, number, RegExp])[] = [
  [errorOf("EROFS"), 74, 74, /writable file system/u],
  [errorOf("ENOSPC", "write"), 74, 74, /free some space/u],
  [errorOf("Unknown system error -122", "write", -122), 74, 74, /quota/u],
  [errorOf("EACCES"), 78, 77, /chown/u],
  [errorOf("EMFILE"), 71, 71, /ulimit -n/u],
  [errorOf("EAGAIN", "spawn /bin/sh"), 71, 71, /ulimit -u/u],
  [errorOf("ENOENT"), 78, 66, /check the path/u],
  [errorOf("ENOTDIR"), 78, 66, /not a directory/u],
  [errorOf("EISDIR", "read"), 78, 66, /name a file/u],
  [errorOf("ELOOP"), 78, 66, /symbolic links/u],
  [errorOf("ENOENT", "uv_cwd"), 78, 66, /working directory/u],
  [errorOf("EADDRINUSE", "listen"), 78, 78, /another port/u],
  [errorOf("EADDRNOTAVAIL", "listen"), 78, 78, /address of this machine/u],
  [errorOf("EAFNOSUPPORT", "bind"), 78, 78, /IPv6/u],
  [errorOf("ENOTFOUND", "getaddrinfo"), 78, 78, /DNS/u],
  [errorOf("ECONNRESET", "read"), 69, 69, /network/u],
  [errorOf("EXDEV", "link"), 74, 74, /file system supports/u],
  [new Error("cannot save", { cause: errorOf("EROFS") }), 74, 74, /cannot save: EROFS/u],
  [new StorageError("io", "/x", errorOf("EMFILE")), 71, 71, /ulimit -n/u],
  [
    new StorageError("io", "store /x: IO error: /x/12.log: Too many open files"),
    71,
    71,
    /ulimit -n/u,
  ],
];

test("every system error has a next step and an exit code, and no stack trace", () => {
  for (const [error, server, client, advice] of cases) {
    const cli = environmentError(error);
    assert.deepEqual([exitCodeOf(error), cli?.exitCode], [server, client], error.message);
    for (const text of [describeError(error).join("\n"), cli?.message ?? ""]) {
      assert.match(text, advice);
      assert.doesNotMatch(text, /^\s+at /mu);
    }
  }
});

test("a bug is not mistaken for a system error", () => {
  const circular = new Error("x");
  circular.cause = circular;
  const invalid = Object.assign(new TypeError("x"), { code: "ERR_INVALID_ARG_TYPE" });
  for (const error of [invalid, errorOf("EBADF", "close"), circular, "x"]) {
    assert.equal(systemErrorOf(error), null);
    assert.equal(exitCodeOf(error), 70);
  }
  assert.equal(explainError(invalid), "x");
});
