/**
 * `quorumq elect`: runs a command only while this process is the elected leader.
 *
 *   waiting → elected: the command runs → it exits: exit with its code
 *                                       → the term ends: stop the command, wait again
 *
 * A watchdog process kills the command's process group when the lease expires, even if this process
 * was killed or stopped, or the machine was suspended.
 */
import { type ChildProcess, spawn } from "node:child_process";
import type { Writable } from "node:stream";
import type {
  LeaderElector,
  LeadershipChange,
} from "../../clients/typescript/coordination/leader-elector.ts";
import { constants } from "../../common/base/constants/index.ts";
import { inheritedEnvironment } from "../child-environment.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseQueue, parseSeconds } from "../flags.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";

export interface ElectFlags {
  readonly exec?: string;
  readonly ttl?: string;
  readonly value?: string;
  readonly grace?: string;
  readonly keepSecrets?: boolean;
}

/** Relative to the TTL: how often the watchdog is updated, and when the command gets SIGTERM. */
const beatsPerTtl = 20;
const warnedAt = 1 / 4;

/**
 * The watchdog. It reads "<monotonic ms> <wall ms>" lines, the lease expiry on both clocks, and
 * kills the group when either has passed. All processes of a machine share the monotonic clock.
 * After SIGKILL it exits without checking that the group is gone, because in a container whose init
 * process does not reap children, killed processes remain as zombies.
 */
const watchdog = `
const group = -Number(process.argv[1]);
const end = (signal) => { try { process.kill(group, signal); } catch { process.exit(0); } };
let until = [Infinity, Infinity];
process.stdin.on("data", (data) => {
  until = String(data).trimEnd().split("\\n").pop().split(" ").map(Number);
});
process.stdin.on("end", () => end("SIGTERM"));
setInterval(() => {
  const [s, ns] = process.hrtime();
  if (s * 1000 + ns / 1e6 > until[0] || Date.now() > until[1]) {
    end("SIGKILL");
    process.exit(0);
  }
  end(0);
}, 25);
process.stdout.write("ready");
`;

/**
 * Runs the command after a line arrives on descriptor 3, which signals that the watchdog is ready.
 * If this process is killed earlier, the pipe closes and the command never runs.
 */
const startScript = 'read -r go <&3 || exit 1; exec /bin/sh -c "$0" 3<&-';

export async function runElect(
  session: CliSession,
  name: string,
  flags: ElectFlags,
): Promise<number> {
  const { exec: command = "", value } = flags;
  if (command.trim() === "") throw usageError("--exec: missing; the command to run while elected");
  const bounds = { min: constants.holdSecondsMin, max: constants.holdSecondsMax };
  const ttlSeconds = parseSeconds("--ttl", flags.ttl ?? String(constants.holdSeconds), bounds);
  const graceSeconds = parseSeconds("--grace", flags.grace ?? "5", { min: 0, max: 3600 });
  const lock = parseQueue(name);
  const { elections } = await session.client({ discover: true });
  const keepsSecrets = flags.keepSecrets === true;
  const ttlMs = ttlSeconds * 1000;
  const run = new ElectRun(session, { command, lock, ttlMs, graceSeconds, keepsSecrets });
  const elector = elections.createLeaderElector({
    lock,
    ttlSeconds,
    ...(value !== undefined && { value }),
    onLeadershipChange: (isLeader, change) => run.changed(isLeader, change),
    log: run.log,
  });
  return run.runUntilExit(elector);
}

interface Plan {
  readonly command: string;
  readonly lock: string;
  readonly ttlMs: number;
  readonly graceSeconds: number;
  readonly keepsSecrets: boolean;
}

/** Why `elect` exits: the command exited, or a signal arrived. */
type ExitReason =
  | { readonly kind: "exit"; readonly code: number }
  | { readonly kind: "signal"; readonly code: number };

class ElectRun {
  private readonly session: CliSession;
  private readonly plan: Plan;
  private readonly ended: Promise<ExitReason>;
  private end: (ending: ExitReason) => void = () => undefined;
  private elector: LeaderElector | null = null;
  private running: TermCommand | null = null;

  constructor(session: CliSession, plan: Plan) {
    this.session = session;
    this.plan = plan;
    this.ended = new Promise((resolve) => {
      this.end = resolve;
    });
  }

  /** Prints the errors that prevent election. Leadership changes are printed by `changed`. */
  get log() {
    const nothing = () => undefined;
    const print = (fields: object, text: string) => {
      const { err } = fields as { readonly err?: unknown };
      this.session.terminal.note(
        `quorumq: ${text}${err instanceof Error ? `: ${printable(err.message)}` : ""}`,
      );
    };
    return { debug: nothing, info: nothing, warn: print, error: print };
  }

  async runUntilExit(elector: LeaderElector): Promise<number> {
    this.elector = elector;
    this.session.terminal.onSignal((signal) => {
      this.end({ kind: "signal", code: signal === "SIGINT" ? cliExitCodes.interrupted : 0 });
    });
    void elector.start();
    const { code } = await this.ended;
    // `stop` waits for the command to exit before another candidate can be elected.
    await elector.stop();
    return code;
  }

  /** @returns when a term ends, a promise that resolves once the command has exited */
  changed(isLeader: boolean, { token, reason }: LeadershipChange): Promise<void> | undefined {
    const { output, terminal } = this.session;
    const { lock } = this.plan;
    if (output.isJson) output.line({ event: reason, election: lock, token });
    else
      terminal.note(
        isLeader ? `elected (${lock}, fencing token ${token})` : `term over: ${reason}`,
      );
    if (!isLeader) return this.running?.stop();
    void this.runCommand(token);
    return undefined;
  }

  private async runCommand(token: number): Promise<void> {
    // Wait for the command of the previous term to exit.
    await this.running?.exited;
    const { elector, session, plan } = this;
    while (elector?.isLeader()) {
      const held = new TermCommand(session, plan, { elector, token });
      this.running = held;
      const code = await held.exited;
      this.running = null;
      if (!held.isStopped) {
        this.end({ kind: "exit", code });
        return;
      }
      // Renewals failed for a while. Restart the command if they succeed again.
      while (elector.isLeader() && elector.leftMs() < plan.ttlMs / 2) {
        await session.sleep(plan.ttlMs / beatsPerTtl);
      }
    }
  }
}

/** The command of one term. */
class TermCommand {
  /** The exit code; 1 if the command was killed by a signal. */
  readonly exited: Promise<number>;
  isStopped = false;
  private readonly session: CliSession;
  private readonly plan: Plan;
  private readonly elector: LeaderElector;
  private readonly child: ChildProcess;
  private readonly watchdog: ChildProcess;
  private timer: { cancel(): void } | null = null;

  constructor(
    session: CliSession,
    plan: Plan,
    term: { readonly elector: LeaderElector; readonly token: number },
  ) {
    this.session = session;
    this.plan = plan;
    this.elector = term.elector;
    const { env } = session.terminal;
    const own = { QUORUMQ_ELECTION: plan.lock, QUORUMQ_FENCING_TOKEN: String(term.token) };
    this.child = spawn("/bin/sh", ["-c", startScript, plan.command], {
      detached: true,
      env: { ...inheritedEnvironment(env, plan), ...own },
      stdio: ["inherit", "inherit", "inherit", "pipe"],
    });
    this.watchdog = spawn(process.execPath, ["-e", watchdog, String(this.child.pid)], {
      detached: true,
      stdio: ["pipe", "pipe", "inherit"],
    });
    this.watchdog.stdin?.on("error", () => undefined);
    this.exited = new Promise((resolve) => {
      const end = (code: number) => {
        this.timer?.cancel();
        this.watchdog.kill("SIGKILL");
        resolve(code);
      };
      const fail = (error: Error) => end(session.output.failure(error));
      this.child.on("error", fail);
      this.watchdog.on("error", fail);
      this.child.on("close", (code) => end(code ?? cliExitCodes.failed));
    });
    this.beat();
    // A process that could not be created has no pipes.
    const startPipe = this.child.stdio?.[3] as Writable | null | undefined;
    startPipe?.on("error", () => undefined);
    // Start only when the watchdog is ready: on a busy machine that can take longer than a term.
    this.watchdog.stdout?.once("data", () => startPipe?.end("go\n"));
    this.watchdog.on("error", () => startPipe?.destroy());
    this.watchdog.on("exit", () => startPipe?.destroy());
  }

  private beat(): void {
    const { clock, timers } = this.session.effects;
    const { ttlMs } = this.plan;
    const leftMs = this.elector.leftMs();
    // While the command is being stopped, the watchdog keeps its last deadline.
    if (leftMs > 0) {
      const [seconds, nanoseconds] = process.hrtime();
      const monotonicMs = seconds * 1000 + nanoseconds / 1e6;
      this.watchdog.stdin?.write(`${monotonicMs + leftMs} ${clock.wallMs() + leftMs}\n`);
      if (leftMs < ttlMs * warnedAt) void this.stop();
    }
    this.timer = timers.after(ttlMs / beatsPerTtl, () => this.beat());
  }

  /**
   * Sends SIGTERM, and SIGKILL after the grace period. The watchdog kills earlier on lease expiry.
   */
  async stop(): Promise<void> {
    if (!this.isStopped) {
      this.isStopped = true;
      this.signal("SIGTERM");
      const killer = this.session.effects.timers.after(this.plan.graceSeconds * 1000, () =>
        this.signal("SIGKILL"),
      );
      void this.exited.finally(() => killer.cancel());
    }
    await this.exited;
  }

  private signal(signal: "SIGTERM" | "SIGKILL"): void {
    try {
      if (this.child.pid !== undefined) process.kill(-this.child.pid, signal);
    } catch {
      // The process has already exited.
    }
  }
}
