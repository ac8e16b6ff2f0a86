/** The `quorumq dev` command, which runs a cluster on this machine for development. */
import { parseArgs } from "node:util";
import { durationRule, parseDuration } from "../../../common/base/task/duration.ts";
import { exitCodes, reportError } from "../../config/exit-code.ts";
import { LocalCluster, type LocalClusterOptions, type LocalNode } from "./local-cluster.ts";

const usage = `quorumq dev [options] [-- <flags of serve>]

Runs a replicated cluster on this machine, with one process per node, until Ctrl-C.

  --nodes <n>           1, 3, 5 or 7 (default: 3)
  --port <port>         HTTP port of the first node; the others take the following ports
                        (default: 8080 if these are free); 0 selects free ports
  --dir <path>          keep data and logs here (default: a temporary directory that is removed)
  --restart <duration>  start a node again this long after it has exited, or off (default: 10s)
  --json                print one line of JSON instead of text
`;

const nodeCounts = [1, 3, 5, 7];
const restartSecondsMax = 3600;

class DevUsageError extends Error {}

function parseOptions(argv: readonly string[]): LocalClusterOptions & { isJson: boolean } {
  const end = argv.includes("--") ? argv.indexOf("--") : argv.length;
  const text = { type: "string" } as const;
  const { values } = parseArgs({
    args: argv.slice(0, end),
    options: { nodes: text, port: text, dir: text, restart: text, json: { type: "boolean" } },
  });
  const { nodes = "3", port, dir, restart = "10s", json = false } = values;
  const count = Number(nodes);
  if (!nodeCounts.includes(count)) throw new DevUsageError("--nodes must be 1, 3, 5 or 7");
  const portMax = 65_536 - count;
  if (port !== undefined && !(/^\d+$/u.test(port) && Number(port) <= portMax))
    throw new DevUsageError(`--port must be an integer from 0 to ${portMax}`);
  const seconds = /^\d+$/u.test(restart) ? Number(restart) : parseDuration(restart);
  if (restart !== "off" && (seconds === null || seconds > restartSecondsMax))
    throw new DevUsageError(`--restart must be off, or at most an hour as ${durationRule}`);
  return {
    count,
    port: port === undefined ? null : Number(port),
    directory: dir ?? null,
    restartMs: seconds === null ? null : seconds * 1000,
    serveFlags: argv.slice(end + 1),
    isJson: json,
  };
}

function describe({ nodes, directory }: LocalCluster): string {
  const urls = nodes.map(({ url }) => url);
  const row = ({ id, url, grpc, pid }: LocalNode) => `  ${id}  ${url}  gRPC ${grpc}  pid ${pid}`;
  const failover = 'To try a failover, find the leader with "quorumq status", and kill its pid.';
  return [
    `QuorumQ is ready at ${urls[0]}, where it also serves the dashboard.`,
    "",
    ...nodes.map(row),
    "",
    `  export QUORUMQ_URL=${urls.join(",")}`,
    "",
    `Data and logs are in ${directory}.`,
    ...(nodes.length > 1 ? [failover] : []),
    "Press Ctrl-C to stop.",
  ].join("\n");
}

function describeAsJson({ nodes, directory }: LocalCluster): string {
  return JSON.stringify({
    url: nodes[0]?.url,
    directory,
    nodes: nodes.map(({ id, url, grpc, pid }) => ({ id, url, grpc, pid })),
  });
}

/** Runs the cluster until a signal arrives. Errors go to standard error and set the exit code. */
export async function runDev(argv: readonly string[]): Promise<void> {
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage);
    return;
  }
  let options: ReturnType<typeof parseOptions>;
  try {
    options = parseOptions(argv);
  } catch (error) {
    console.error(`quorumq: ${(error as Error).message}; see "quorumq dev --help"`);
    process.exit(exitCodes.usage);
  }
  const cluster = new LocalCluster(options, (line) => console.error(`quorumq: ${line}`));
  const exit = (code: number) => cluster.stop().then(() => process.exit(code));
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"])
    process.on(signal, () => void exit(exitCodes.ok));
  const failure = await cluster.start().catch(reportError);
  if (failure !== null) await exit(failure);
  console.log(options.isJson ? describeAsJson(cluster) : describe(cluster));
}

/** Makes a node of the cluster exit when `quorumq dev` does, even if that was killed. */
export function exitWithParent(): void {
  // No write is lost, and a graceful stop would wait for peers that are exiting too.
  const crash = () => process.kill(process.pid, "SIGKILL");
  if (!process.connected) crash();
  process.on("disconnect", crash);
}
