import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { describe, test } from "node:test";
import { defaultBudget } from "../../../../src/common/base/constants/budget.ts";
import type { Logger, Timers } from "../../../../src/common/base/effects.ts";
import {
  checkMachine,
  type MachineFacts,
  readMachine,
} from "../../../../src/common/platform/preflight.ts";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { ConfigError } from "../../../../src/server/config/config.ts";
import { describeError, exitCodeOf } from "../../../../src/server/config/exit-code.ts";
import { NodeLifecycle } from "../../../../src/server/node/lifecycle.ts";

/** A promise that the test settles. */
function gate() {
  const events = new EventEmitter();
  const promise = new Promise<void>((resolve, reject) => {
    events.once("open", resolve).once("fail", reject);
  });
  return {
    promise,
    open: () => events.emit("open"),
    fail: (error: unknown) => events.emit("fail", error),
  };
}

/** One process life, with a node whose start, stop and reload the test settles. */
function life() {
  const calls: string[] = [];
  const logged: string[] = [];
  const exits: number[] = [];
  const timeouts: (() => void)[] = [];
  const gates = { start: gate(), stop: gate(), reload: gate() };
  const act = (name: keyof typeof gates) => () => {
    calls.push(name);
    return gates[name].promise;
  };
  const log = (text: string, fields = {}) => void logged.push(`${text} ${JSON.stringify(fields)}`);
  const logger: Logger = { debug: log, info: log, warn: log, error: log, child: () => logger };
  const timers: Timers = {
    after: (_, callback) => {
      timeouts.push(callback);
      return { cancel: () => void timeouts.splice(timeouts.indexOf(callback), 1) };
    },
    soon: (callback) => callback(),
  };
  const events = new EventEmitter();
  const port = {
    on: (event: string, listener: (value: unknown) => void) => events.on(event, listener),
    exit: (code: number) => void exits.push(code),
  };
  const node = { start: act("start"), stop: act("stop"), reloadTokens: act("reload") };
  const done = new NodeLifecycle(node, { logger, timers }, port).run();
  const settle = () => new Promise<void>((resolve) => setImmediate(resolve));
  return { calls, logged, exits, timeouts, gates, events, done, settle };
}

async function running() {
  const one = life();
  one.gates.start.open();
  await one.done;
  return one;
}

describe("a node's life", () => {
  test("stops in order on SIGTERM and exits with 0 when everything is closed", async () => {
    const { events, calls, exits, gates, settle, timeouts } = await running();
    events.emit("SIGTERM");
    assert.deepEqual(calls, ["start", "stop"]);
    assert.deepEqual(exits, []);
    gates.stop.open();
    await settle();
    assert.deepEqual(exits, [0]);
    assert.equal(timeouts.length, 0);
  });

  test("a second signal ends it at once", async () => {
    const { events, exits } = await running();
    events.emit("SIGTERM");
    events.emit("SIGINT");
    assert.deepEqual(exits, [130]);
  });

  test("a signal during the start stops it after the start", async () => {
    const { events, calls, exits, gates, settle } = life();
    events.emit("SIGINT");
    assert.deepEqual(calls, ["start"]);
    gates.start.open();
    gates.stop.open();
    await settle();
    assert.deepEqual([calls, exits], [["start", "stop"], [0]]);
  });

  test("a stop that hangs ends with 70", async () => {
    const { events, exits, timeouts, logged } = await running();
    events.emit("SIGTERM");
    timeouts[0]?.();
    assert.deepEqual(exits, [70]);
    assert.match(logged.join("\n"), /not stopped after 29000 ms/);
  });

  test("a failed start ends with the error's exit code", async () => {
    const { gates, done, exits } = life();
    gates.start.fail(new StorageError("locked", "data is in use"));
    await done;
    assert.deepEqual(exits, [78]);
  });

  test("an uncaught error is logged in one line and ends it, once", async () => {
    const { events, exits, logged } = await running();
    events.emit("uncaughtException", new StorageError("io", "fsync failed"));
    events.emit("unhandledRejection", new Error("later"));
    assert.deepEqual(exits, [74]);
    assert.equal(logged.length, 1);
    assert.match(logged[0] ?? "", /fsync failed/);
  });

  test("SIGHUP reloads the tokens, and a failed reload leaves it running", async () => {
    const { events, calls, exits, gates, logged, settle } = await running();
    events.emit("SIGHUP");
    assert.deepEqual(calls, ["start", "reload"]);
    gates.reload.fail(new ConfigError(["auth.tokensFile: t: no such file"]));
    await settle();
    assert.match(logged.join(), /keeping the current ones.*no such file/);
    assert.deepEqual(exits, []);
  });

  test("SIGHUP during start or stop does nothing", async () => {
    const { events, calls, gates, done } = life();
    events.emit("SIGHUP");
    gates.start.open();
    await done;
    events.emit("SIGTERM");
    events.emit("SIGHUP");
    assert.deepEqual(calls, ["start", "stop"]);
  });
});

describe("exit codes", () => {
  const listen = (code: string) => Object.assign(new Error("x"), { code, syscall: "listen" });
  const cases: readonly (readonly [string, unknown, number])[] = [
    ["configuration", new ConfigError(["x"]), 78],
    ["a directory in use", new StorageError("locked", "x"), 78],
    ["another node's directory", new StorageError("foreign", "x"), 78],
    ["a later format", new StorageError("unsupported_format", "x"), 78],
    ["a file system that forgets", new StorageError("unsuitable", "x"), 78],
    ["a damaged record", new StorageError("corrupt", "x"), 74],
    ["a failing disk", new StorageError("io", "x"), 74],
    ["a lost file", new StorageError("missing", "x"), 74],
    ["use after close", new StorageError("closed", "x"), 70],
    ["a port in use", listen("EADDRINUSE"), 78],
    ["any other failure to listen", listen("EAFNOSUPPORT"), 78],
    ["a bug", new TypeError("x"), 70],
    ["something thrown that is no error", "x", 70],
  ];
  for (const [name, error, code] of cases) {
    test(`${name}: ${code}`, () => assert.equal(exitCodeOf(error), code));
  }
});

describe("the machine", () => {
  const fine: MachineFacts = {
    poolThreads: 8,
    openFilesMax: 1024,
    openFilesReserved: 272,
    wallMs: 1_577_836_800_000,
    dataDirectory: "usable",
    userId: 1000,
    owner: null,
  };
  const check = (change: Partial<MachineFacts>) => checkMachine({ ...fine, ...change }, "/d");

  test("is accepted without a log line when nothing is wrong", () => {
    assert.deepEqual(check({}), { errors: [], warnings: [] });
  });

  test("5.4-08 is rejected for its directory", () => {
    for (const dataDirectory of ["parent missing", "not writable", "not a directory"] as const) {
      const { errors } = check({ dataDirectory });
      assert.match(errors.join("\n"), new RegExp(`^storage.path: /d: ${dataDirectory}: [a-z ,]+$`));
    }
  });

  test("names the owner of a directory that is not writable, and what helps", () => {
    const owner = { userId: 0, path: "/data" };
    const { errors } = check({ dataDirectory: "not writable", userId: 10_001, owner });
    const whose = "not writable for user 10001, since user 0 owns /data";
    assert.deepEqual(errors, [`storage.path: /d: ${whose}: chown -R 10001 that directory`]);
    assert.equal(readMachine("/tmp/not-yet-there", 0, defaultBudget).owner?.path, "/tmp");
  });

  test("5.4-21 is rejected for too few open files", () => {
    assert.match(
      check({ openFilesMax: 399 }).errors.join(),
      /^open files: the limit is 399, raise it to 1024/,
    );
  });

  test("5.4-22 is rejected for a clock that was never set", () => {
    assert.match(check({ wallMs: fine.wallMs - 1 }).errors.join(), /^clock:/);
  });

  test("5.4-20 with a small thread pool gets a warning", () => {
    const { errors, warnings } = check({ poolThreads: 4 });
    assert.deepEqual([errors.length, warnings.length], [0, 1]);
  });

  test("5.4-08 distinguishes usable directories from unusable ones", () => {
    const kind = (path: string) => readMachine(path, 0, defaultBudget).dataDirectory;
    assert.equal(kind("/tmp"), "usable");
    assert.equal(kind("/tmp/not-yet-there"), "usable");
    assert.equal(kind("/tmp/not/there"), "parent missing");
    assert.equal(kind("/proc/self/limits"), "not a directory");
    assert.equal(kind("/proc/self/limits/x"), "parent missing");
  });
});

test("every exit with code 74 names the command that helps", () => {
  for (const code of ["corrupt", "missing", "io"] as const) {
    const error = new StorageError(code, "shard-0/vote: no copy is valid");
    assert.equal(exitCodeOf(error), 74);
    const [what, help = ""] = describeError(error);
    assert.equal(what, error.message);
    assert.match(help, code === "io" ? /"quorumq doctor"/ : /"quorumq recover --accept-loss"/);
    assert.deepEqual(describeError(error, false), code === "io" ? [what, help] : [what]);
  }
});

test("a port that is in use is reported with the settings that choose another one", () => {
  const taken = Object.assign(
    new Error("listen EADDRINUSE: address already in use 127.0.0.1:9091"),
    {
      code: "EADDRINUSE",
      syscall: "listen",
      port: 9091,
    },
  );
  const [what, help = ""] = describeError(taken);
  assert.ok(what?.startsWith(`${taken.message}; stop the process`), what);
  assert.match(help, /metrics\.addr/);
});
