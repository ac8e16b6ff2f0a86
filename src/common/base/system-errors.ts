/**
 * Recognizes the errors of the operating system. They are facts about the environment and not bugs,
 * so every command reports them with a next step and without a stack trace.
 */

/** What has to change. The server and the client commands map each kind to an exit code. */
export type SystemErrorKind =
  "path" | "permission" | "storage" | "resources" | "address" | "network";

export interface SystemError {
  readonly kind: SystemErrorKind;
  /** What happened, with the system call and its path or address. */
  readonly text: string;
  /** The next step, as an imperative clause. */
  readonly advice: string;
}

type Rule = readonly [codes: string, kind: SystemErrorKind, advice: string];

const outOfFiles: Rule = [
  "EMFILE ENFILE",
  "resources",
  "raise the limit on open files (ulimit -n)",
];

/** Rules by system call, which take precedence. No codes means any code. */
const callRules: Readonly<Record<string, readonly Rule[]>> = {
  listen: [
    ["EADDRINUSE", "address", "stop the process that uses this port, or choose another port"],
    ["EACCES EPERM", "address", "choose a port above 1023, or allow this user to bind it"],
    ["EAFNOSUPPORT", "address", "enable IPv6 on this machine, or choose an IPv4 address"],
    outOfFiles,
    ["", "address", "choose an address of this machine"],
  ],
  getaddrinfo: [["", "address", "check the host name and this machine's DNS settings"]],
  uv_cwd: [["", "path", "the working directory is gone or inaccessible: change to another one"]],
};

const codeRules: readonly Rule[] = [
  ["ENOENT", "path", "check the path, and create what is missing"],
  ["ENOTDIR", "path", "a part of the path is a file, not a directory: correct the path"],
  ["EISDIR", "path", "name a file instead of a directory"],
  ["EEXIST ENOTEMPTY", "path", "move away what is there, or choose another path"],
  ["ELOOP", "path", "remove the loop of symbolic links from the path"],
  ["ENAMETOOLONG", "path", "choose a shorter path"],
  ["EACCES EPERM", "permission", "give this user access (chown, chmod), or choose another path"],
  ["EROFS", "storage", "choose a path on a writable file system, or mount a volume there"],
  ["ENOSPC", "storage", "free some space, or choose a path on another disk"],
  ["EDQUOT", "storage", "free some space, or raise this user's disk quota"],
  ["EFBIG", "storage", "raise the limit on file size (ulimit -f), or choose another file system"],
  ["EIO ESTALE", "storage", "check the disk, its mount and the kernel's log"],
  outOfFiles,
  ["EAGAIN", "resources", "raise the limit on processes (ulimit -u, pids.max), or try again"],
  ["ENOMEM ENOBUFS", "resources", "free some memory, or raise the memory limit"],
  [
    "ECONNREFUSED ECONNRESET ECONNABORTED ETIMEDOUT EPIPE EHOSTUNREACH EHOSTDOWN ENETUNREACH ENETDOWN EADDRNOTAVAIL EAFNOSUPPORT",
    "network",
    "check the address, the network, and that the other side is running",
  ],
  ["", "storage", "check the file or device, and what its file system supports"],
];

/** Linux error numbers for which older versions of libuv have no name. */
const unnamed: Readonly<Record<number, string>> = { [-116]: "ESTALE", [-122]: "EDQUOT" };

/** Errors that result from a wrong call, and so from a bug. */
const misuse: readonly string[] = ["EBADF", "EFAULT"];

/** The maximum number of causes that are searched. */
const causesMax = 4;

/** Returns the system error that `error` is or was caused by, or null if there is none. */
export function systemErrorOf(error: unknown): SystemError | null {
  let next = error;
  for (let depth = 0; depth <= causesMax && next instanceof Error; depth++) {
    const rule = ruleOf(next);
    if (rule !== undefined) {
      const outer = (error as Error).message;
      const text = outer.includes(next.message) ? outer : `${outer}: ${next.message}`;
      return { kind: rule[1], text, advice: rule[2] };
    }
    next = next.cause;
  }
  return null;
}

/** Returns an error's message in one line, followed by the next step if it is a system error. */
export function explainError(error: unknown): string {
  const system = systemErrorOf(error);
  if (system !== null) return `${system.text}; ${system.advice}`;
  return error instanceof Error ? error.message : String(error);
}

function ruleOf(error: Error): Rule | undefined {
  // Node's own `SystemError` keeps the details in `info`.
  const details = "info" in error ? Object(error.info) : error;
  const { syscall, errno, code } = details as Readonly<Record<string, unknown>>;
  if (typeof syscall !== "string" || typeof code !== "string") {
    // LevelDB reports only the text of the error.
    return /too many open files/i.test(error.message) ? outOfFiles : undefined;
  }
  const name = unnamed[Number(errno)] ?? code;
  if (misuse.includes(name)) return undefined;
  const rules = callRules[syscall === "bind" ? "listen" : syscall] ?? codeRules;
  return rules.find(([codes]) => codes === "" || codes.split(" ").includes(name));
}
