/** Limits the memory and the file descriptors of a server, as a container does. */
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";

export interface Container {
  /** The limits and how they are enforced. */
  readonly description: string;
  /** A command that applies the limits and then executes its arguments. */
  readonly wrapper: readonly string[];
  readonly nodeFlags: readonly string[];
  /** Call it after the server has exited. */
  remove(): void;
}

/** Uses a cgroup if possible, and otherwise the heap bound that Node.js derives from such a limit. */
export function createContainer(
  megabytes: number,
  descriptors: number,
  mayUseCgroup: boolean,
): Container {
  const cgroup = mayUseCgroup ? createCgroup(megabytes * 2 ** 20) : null;
  const enter = cgroup === null ? "" : `echo $$ >'${cgroup}/cgroup.procs' && `;
  const memory =
    cgroup === null ? `a heap bound for ${megabytes} MB` : `a cgroup of ${megabytes} MB`;
  return {
    description: `${memory}, ${descriptors} descriptors`,
    wrapper: ["sh", "-c", `${enter}ulimit -n ${descriptors} && exec "$@"`, "sh"],
    nodeFlags: cgroup === null ? [`--max-old-space-size=${megabytes / 2}`] : [],
    remove: () => void (cgroup !== null && rmdirSync(cgroup)),
  };
}

/** Creates a child of this process's memory cgroup. @returns its path, or null if that fails */
function createCgroup(bytes: number): string | null {
  if (!existsSync("/proc/self/cgroup")) return null;
  const own = readFileSync("/proc/self/cgroup", "utf8");
  const v1 = /^\d+:memory:(.*)$/m.exec(own)?.[1];
  const parent = v1 === undefined ? (/^0::(.*)$/m.exec(own)?.[1] ?? "") : `/memory${v1}`;
  const path = `/sys/fs/cgroup${parent}/quorumq-test-${process.pid}`;
  const file = v1 === undefined ? "memory.max" : "memory.limit_in_bytes";
  try {
    mkdirSync(path);
    // Without "r+" this would also succeed in a directory that is not a cgroup.
    writeFileSync(`${path}/${file}`, String(bytes), { flag: "r+" });
    return path;
  } catch {
    if (existsSync(path)) rmdirSync(path);
    return null;
  }
}
