/**
 * Runs a node of the build in dist as a child process, on free loopback ports and with its own data
 * directory.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { freePort } from "./free-port.ts";
import type { Target } from "./load/protocol.ts";
import { sleep } from "./measure/sleep.ts";
import { distFolder, startFlags } from "./paths.ts";

const readyTimeoutMs = 60_000;
const readyPollMs = 5;
const stopTimeoutMs = 60_000;
/** Length of the stderr tail kept for the error message if the node dies. */
const stderrTailLength = 4096;

export interface NodeOptions {
  /** Folder for the data directory; must be on a real disk. */
  readonly folder: string;
  /** Settings in addition to the addresses, data path and tokens. */
  readonly env: Readonly<Record<string, string>>;
  /** Node.js flags, such as `--cpu-prof`. */
  readonly execArgv: readonly string[];
  /** The build to run. Defaults to the build under test. */
  readonly dist?: URL;
  /** The directory of a cgroup in which the node runs. */
  readonly cgroup?: string;
  /** The node's token, if the nodes of a cluster must share one. */
  readonly token?: string;
  readonly ports?: { readonly http: number; readonly grpc: number };
}

export class NodeProcess {
  readonly target: Target;
  private readonly options: NodeOptions;
  private readonly directory: string;
  private readonly settings: Readonly<Record<string, string>>;
  private child: ChildProcess | null = null;
  private stderr = "";
  /** Description of an unexpected exit, or null. */
  exitError: string | null = null;

  private constructor(
    options: NodeOptions,
    ports: { readonly http: number; readonly grpc: number },
  ) {
    const token = options.token ?? randomBytes(24).toString("hex");
    const grpc = `127.0.0.1:${ports.grpc}`;
    this.options = options;
    this.directory = mkdtempSync(join(options.folder, "quorumq-bench-"));
    this.target = { grpc, http: `http://127.0.0.1:${ports.http}`, token };
    this.settings = {
      PORT: String(ports.http),
      PRODUCER_STREAM_ADDR: grpc,
      METRICS_ADDR: "off",
      QUORUMQ_STORAGE_PATH: this.directory,
      // The token has the admin role because bench/failover.ts transfers leadership.
      PRODUCER_AUTH_CONFIG: JSON.stringify({ token, subject: "producer", raw: { role: "ADMIN" } }),
      WORKER_AUTH_CONFIG: JSON.stringify({ token, subject: "worker", eventTypes: ["*"] }),
      ...options.env,
    };
  }

  /** Starts a node on an empty directory and waits until it is ready. */
  static async start(options: NodeOptions): Promise<NodeProcess> {
    const node = await NodeProcess.prepare(options);
    await node.launch();
    return node;
  }

  /** Prepares a node without starting it. */
  static async prepare(options: NodeOptions): Promise<NodeProcess> {
    const ports = options.ports ?? { http: await freePort(), grpc: await freePort() };
    return new NodeProcess(options, ports);
  }

  get pid(): number {
    const pid = this.child?.pid;
    if (pid === undefined) throw new Error("the node is not running");
    return pid;
  }

  /** IDs of the primary process and its shard processes. */
  get pids(): readonly number[] {
    const children = readFileSync(`/proc/${this.pid}/task/${this.pid}/children`, "latin1");
    return [this.pid, ...children.split(" ").filter(Boolean).map(Number)];
  }

  /**
   * Sends a PUT with a JSON body.
   * @throws Error if the node rejects the request
   */
  async put(path: string, body: string): Promise<void> {
    const { token, http } = this.target;
    const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
    const response = await fetch(`${http}${path}`, { method: "PUT", headers, body });
    const text = await response.text();
    if (!response.ok) throw new Error(`PUT ${path}: ${response.status} ${text}`);
  }

  get isRunning(): boolean {
    return this.child !== null;
  }

  /** Starts the process and returns the time until /readyz returns 200, in ms. */
  async launch(): Promise<number> {
    const entry = fileURLToPath(new URL("main.cjs", this.options.dist ?? distFolder));
    const from = performance.now();
    const { cgroup, dist, execArgv } = this.options;
    // Node.js sizes its heap at startup, so the process must join the cgroup first.
    const shell = cgroup ? ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup] : [];
    const [program = "", ...args] = [...shell, process.execPath, ...startFlags(dist), ...execArgv];
    const child = spawn(program, [...args, entry, "serve"], {
      env: { PATH: process.env["PATH"] ?? "", ...this.settings },
      stdio: ["ignore", "ignore", "pipe"],
    });
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      this.stderr = (this.stderr + text).slice(-stderrTailLength);
    });
    this.child = child;
    // The node must not outlive the benchmark.
    const killChild = () => child.kill("SIGKILL");
    process.once("exit", killChild);
    child.once("exit", (code, signal) => {
      process.removeListener("exit", killChild);
      if (this.child === child)
        this.exitError = `the node exited with ${code ?? signal}: ${this.stderr}`;
    });
    while (!(await this.isReady())) {
      if (this.exitError !== null) throw new Error(this.exitError);
      if (performance.now() - from > readyTimeoutMs) throw new Error("the node is not ready");
      await sleep(readyPollMs);
    }
    return performance.now() - from;
  }

  /** Kills the node to simulate a crash. `launch` restarts it with the same data. */
  async kill(): Promise<void> {
    await this.terminate("SIGKILL");
  }

  /** Stops the node gracefully. `launch` restarts it with the same data. */
  async shutDown(): Promise<void> {
    await this.terminate("SIGTERM");
  }

  /** Pauses (SIGSTOP) or resumes (SIGCONT) the process. */
  signal(name: "SIGSTOP" | "SIGCONT"): void {
    this.child?.kill(name);
  }

  /** Stops the node gracefully and removes its data. */
  async stop(): Promise<void> {
    await this.terminate("SIGTERM");
    rmSync(this.directory, { recursive: true, force: true });
  }

  /**
   * Sends a GET with the node's token.
   * @throws Error for any status except 200
   */
  async get(path: string): Promise<string> {
    const headers = { authorization: `Bearer ${this.target.token}` };
    const response = await fetch(this.target.http + path, { headers });
    const text = await response.text();
    if (response.status !== 200) throw new Error(`${path}: ${response.status} ${text}`);
    return text;
  }

  /** Returns the total size of the data directory, in bytes. */
  diskBytes(): number {
    let bytes = 0;
    for (const name of readdirSync(this.directory, { recursive: true, encoding: "utf8" })) {
      try {
        const stat = statSync(join(this.directory, name));
        if (stat.isFile()) bytes += stat.size;
      } catch {
        // A compaction removed the file since the folder was read.
      }
    }
    return bytes;
  }

  private async terminate(signal: NodeJS.Signals): Promise<void> {
    const { child } = this;
    this.child = null;
    if (child === null || child.exitCode !== null || child.signalCode !== null) return;
    const exit = once(child, "exit");
    const killTimer = setTimeout(() => child.kill("SIGKILL"), stopTimeoutMs);
    child.kill(signal);
    await exit;
    clearTimeout(killTimer);
  }

  private async isReady(): Promise<boolean> {
    try {
      const response = await fetch(`${this.target.http}/readyz`);
      await response.arrayBuffer();
      return response.status === 200;
    } catch {
      return false;
    }
  }
}
