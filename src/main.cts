#!/usr/bin/env node
/**
 * The process entry point and the package's only bin. It is CommonJS because libuv's thread pool
 * must be sized before first use, and an ES module's imports would run first.
 *
 * Dispatches the subcommand: those that run or maintain a node are listed here, and all others are
 * in cli/.
 */

/** Threads for store I/O and DNS lookups. libuv's default is 4. */
const poolThreads = "8";

const loadRegistry = async () => (await import("./server/node/features.ts")).moduleRegistry;

/** Loaded on demand, so that neither the CLI nor the server loads the other's code. */
const local = [
  {
    name: "serve",
    description: "run a node",
    run: async (argv: readonly string[]) => (await import("./server/node/serve.ts")).runServe(argv),
  },
  {
    name: "dev",
    description: "run a local cluster for development",
    run: async (argv: readonly string[]) =>
      (await import("./server/node/dev/command.ts")).runDev(argv),
  },
  {
    name: "config",
    description: "print the effective configuration and the origin of each value",
    run: async (argv: readonly string[]) =>
      (await import("./server/config/command.ts")).runConfig(argv),
  },
  {
    name: "recover",
    description: "recover a damaged store, or a cluster that has lost its quorum",
    run: async (argv: readonly string[]) =>
      (await import("./server/ops/recover/command.ts")).runRecover(argv, await loadRegistry()),
  },
  {
    name: "restore",
    description: "create a node's data directory from a backup",
    run: async (argv: readonly string[]) =>
      (await import("./server/ops/backup/restore-command.ts")).runRestore(
        argv,
        await loadRegistry(),
      ),
  },
  {
    name: "doctor",
    description: "check the configuration and the machine, and suggest fixes",
    run: async (argv: readonly string[]) =>
      (await import("./server/ops/doctor/doctor.ts")).runDoctor(argv),
  },
];

/** Prints the error that ends the process, and returns the exit code. */
let report = (error: unknown): number => {
  // Only the program's own files have been opened so far.
  if (!(error instanceof Error && "syscall" in error)) {
    console.error(error);
    return 70;
  }
  const advice = "check the installation, the working directory and the limit on open files";
  console.error(`quorumq: cannot start: ${error.message}; ${advice}`);
  return 71;
};

function exitWith(error: unknown): never {
  // The reader of a pipe, such as `head`, has seen enough.
  const isClosedPipe = error instanceof Error && "code" in error && error.code === "EPIPE";
  process.exit(isClosedPipe ? 141 : report(error));
}

async function main(): Promise<void> {
  process.env["UV_THREADPOOL_SIZE"] ||= poolThreads;
  process.setSourceMapsEnabled(true);
  const argv = process.argv.slice(2);
  // Internal: a node that `dev` has spawned.
  if (argv[0] === "serve-dev") {
    (await import("./server/node/dev/command.ts")).exitWithParent();
    argv[0] = "serve";
  }
  // Internal: spawned by the test kits of other languages.
  if (argv[0] === "serve-test") return (await import("./testing/remote.ts")).runRemoteControl();
  const named = local.find(({ name }) => name === argv[0]);
  const isVerify = argv[0] === "backup" && argv[1] === "verify";
  if (named !== undefined || isVerify) {
    // Loaded in advance: after the error, the process may be unable to open a file.
    report = (await import("./server/config/exit-code.ts")).reportError;
    // A node and the client commands have their own handlers.
    if (named?.name !== "serve") process.on("uncaughtException", exitWith);
  }
  if (named !== undefined || isVerify || argv[0] === "serve-shard") {
    await (await import("./common/platform/native-crc32c.ts")).loadNativeCrc32c();
  }
  if (isVerify) {
    return (await import("./server/ops/backup/restore-command.ts")).runRestore(
      [...argv.slice(2), "--check"],
      await loadRegistry(),
    );
  }
  // Internal: spawned by `serve`.
  if (argv[0] === "serve-shard") return (await import("./server/node/serve.ts")).runShardProcess();
  // These commands' flags are configuration keys, so they bypass the CLI's parser.
  if (named !== undefined) return named.run(argv.slice(1));
  const { runCli } = await import("./cli/main.ts");
  return runCli(argv, local);
}

main().catch(exitWith);
