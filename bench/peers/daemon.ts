/**
 * Runs another system's server as a child process: starts it, waits until it is ready, and stops
 * it.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { sleep } from "../measure/sleep.ts";

const readyTimeoutMs = 60_000;
const readyPollMs = 20;
const stopTimeoutMs = 30_000;
/** Length of the output tail kept for the error message if the server dies. */
const outputTailLength = 4096;

export interface DaemonOptions {
  readonly program: string;
  readonly args: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** The account to run as. Defaults to that of this process. */
  readonly user?: { readonly uid: number; readonly gid: number } | undefined;
}

export class Daemon {
  private readonly program: string;
  private readonly child: ChildProcess;
  private output = "";

  constructor({ program, args, env, user }: DaemonOptions) {
    this.program = program;
    const child = spawn(program, args, {
      stdio: ["ignore", "pipe", "pipe"],
      ...(env && { env }),
      ...user,
    });
    const keep = (text: string) => {
      this.output = (this.output + text).slice(-outputTailLength);
    };
    child.stdout.setEncoding("utf8").on("data", keep);
    child.stderr.setEncoding("utf8").on("data", keep);
    // A spawn error is reported by `until`.
    child.on("error", (error) => keep(error.message));
    // The server must not outlive the benchmark.
    const killChild = () => child.kill("SIGKILL");
    process.once("exit", killChild);
    child.once("exit", () => process.removeListener("exit", killChild));
    this.child = child;
  }

  get pid(): number {
    if (this.child.pid === undefined) throw new Error(this.failure("did not start"));
    return this.child.pid;
  }

  get isRunning(): boolean {
    const { pid, exitCode, signalCode } = this.child;
    return pid !== undefined && exitCode === null && signalCode === null;
  }

  /**
   * Polls until `isReady` returns true.
   * @throws Error if the process exits first or the wait times out
   */
  async until(isReady: () => Promise<boolean>): Promise<void> {
    const from = performance.now();
    while (!(await isReady())) {
      if (!this.isRunning) throw new Error(this.failure("exited"));
      if (performance.now() - from > readyTimeoutMs) throw new Error(this.failure("is not ready"));
      await sleep(readyPollMs);
    }
  }

  /** Waits until a loopback port accepts connections. */
  listening(port: number): Promise<void> {
    return this.until(() => accepts(port));
  }

  /**
   * Stops the server and waits for it to exit.
   * @param requestStop - signals the server; by default, sends SIGTERM to the child process
   */
  async stop(requestStop: () => void = () => this.child.kill("SIGTERM")): Promise<void> {
    if (!this.isRunning) return;
    const exit = once(this.child, "exit");
    const killTimer = setTimeout(() => this.child.kill("SIGKILL"), stopTimeoutMs);
    requestStop();
    await exit;
    clearTimeout(killTimer);
  }

  /** Kills the server to simulate a crash. */
  kill(): Promise<void> {
    return this.stop(() => this.child.kill("SIGKILL"));
  }

  private failure(what: string): string {
    return `${this.program} ${what}: ${this.output}`;
  }
}

function accepts(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host: "127.0.0.1", port });
    socket.on("connect", () => {
      socket.destroy();
      resolve(true);
    });
    socket.on("error", () => resolve(false));
  });
}
