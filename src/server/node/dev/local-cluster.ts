/** Starts and supervises the node processes of `quorumq dev`. */
import { type ChildProcess, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdirSync, mkdtempSync, openSync, rmSync } from "node:fs";
import { get } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { exitCodes } from "../../config/exit-code.ts";
import { ReservedPorts } from "../reserved-ports.ts";

export interface LocalClusterOptions {
  readonly count: number;
  /** The first HTTP port; 0 for free ports; null for the default ones if they are free. */
  readonly port: number | null;
  /** null for a temporary one. */
  readonly directory: string | null;
  /** null if a node that has exited stays down. */
  readonly restartMs: number | null;
  readonly serveFlags: readonly string[];
}

export interface LocalNode {
  readonly id: string;
  readonly url: string;
  /** The addresses of the gRPC and peer listeners, as host:port. */
  readonly grpc: string;
  readonly raft: string;
  pid: number;
}

const host = "127.0.0.1";
const defaultPort = 8080;
const pollMs = 50;
/** The time after which a readiness probe is abandoned, in ms. */
const probeMs = 1000;
/** The time after which a cluster that is not ready counts as stuck, in ms. */
const startMsMax = 120_000;
/** How long nodes may take to stop before they are killed, in ms. */
const stopMsMax = 3000;

export class LocalCluster {
  readonly nodes: LocalNode[] = [];
  directory = "";
  private readonly options: LocalClusterOptions;
  private readonly report: (line: string) => void;
  private readonly running = new Set<ChildProcess>();
  private readonly secret = randomUUID();
  private phase: "starting" | "running" | "stopping" = "starting";
  /** The exit code of the first node that failed to start. */
  private failure: number | null = null;
  private stopped: Promise<void> | null = null;

  /** @param report - receives a line whenever a node exits or starts again */
  constructor(options: LocalClusterOptions, report: (line: string) => void) {
    this.options = options;
    this.report = report;
  }

  /** @returns null once every node is ready, or an exit code if the cluster cannot start */
  async start(): Promise<number | null> {
    const { directory } = this.options;
    await this.choosePorts();
    if (this.phase !== "starting") return exitCodes.ok;
    this.directory = resolve(directory ?? mkdtempSync(join(tmpdir(), "quorumq-dev-")));
    mkdirSync(this.directory, { recursive: true });
    for (const node of this.nodes) this.launch(node);
    for (let waitedMs = 0; this.failure === null; waitedMs += pollMs) {
      const ready = await Promise.all(this.nodes.map(isReady));
      if (this.phase !== "starting") return exitCodes.ok;
      if (ready.every(Boolean)) {
        this.phase = "running";
        return null;
      }
      if (waitedMs >= startMsMax) {
        this.report(
          `the cluster is not ready after ${startMsMax / 1000} s; use --dir to keep logs`,
        );
        return exitCodes.unavailable;
      }
      await pause(pollMs);
    }
    return this.failure;
  }

  private async choosePorts(): Promise<void> {
    const { count, port: first } = this.options;
    const ports = new ReservedPorts();
    const reserve = (port: number) => ports.reserve({ host, port });
    const reserveFrom = async (from: number) => {
      const reserved: number[] = [];
      for (let i = 0; i < count; i++) reserved.push(await reserve(from === 0 ? 0 : from + i));
      return reserved;
    };
    const http = await (first === null
      ? reserveFrom(defaultPort).catch(() => reserveFrom(0))
      : reserveFrom(first));
    for (const [i, port] of http.entries()) {
      const [grpc, raft] = [`${host}:${await reserve(0)}`, `${host}:${await reserve(0)}`];
      this.nodes.push({ id: `n${i + 1}`, url: `http://${host}:${port}`, grpc, raft, pid: 0 });
    }
    await ports.release();
  }

  /** Returns the settings of a node. They are variables, so that the user's flags override them. */
  private environmentOf(node: LocalNode): NodeJS.ProcessEnv {
    const all = (field: "raft" | "url" | "grpc") =>
      this.nodes.map((one) => `${one.id}=${one[field]}`).join(",");
    const replicated = {
      QUORUMQ_RAFT_ENABLED: "true",
      QUORUMQ_RAFT_SELF_ID: node.id,
      QUORUMQ_RAFT_BIND_ADDR: node.raft,
      QUORUMQ_RAFT_BOOTSTRAP: String(node === this.nodes[0]),
      QUORUMQ_RAFT_PEERS: all("raft"),
      QUORUMQ_RAFT_SECRET: this.secret,
      QUORUMQ_PEERS_HTTP: all("url"),
      QUORUMQ_PEERS_GRPC: all("grpc"),
      // Every node then serves every request, also for clients that follow no redirects.
      QUORUMQ_ROUTING: "forward",
    };
    return {
      ...process.env,
      ...(this.nodes.length > 1 && replicated),
      QUORUMQ_HTTP_HOST: host,
      QUORUMQ_HTTP_PORT: new URL(node.url).port || "80",
      QUORUMQ_GRPC_ADDR: node.grpc,
      QUORUMQ_METRICS_ADDR: "off",
      QUORUMQ_STORAGE_PATH: join(this.directory, node.id),
      QUORUMQ_DEV: "true",
    };
  }

  private launch(node: LocalNode): void {
    const args = [
      process.argv[1] as string,
      "serve-dev",
      "--definitions.rollbackSeconds=0",
      ...this.options.serveFlags,
    ];
    const log = openSync(join(this.directory, `${node.id}.log`), "a");
    const child = spawn(process.execPath, [...process.execArgv, ...args], {
      env: this.environmentOf(node),
      stdio: ["ignore", log, "pipe", "ipc"],
      // Ctrl-C must reach only this process, which then stops the nodes.
      detached: true,
    });
    closeSync(log);
    node.pid = child.pid ?? 0;
    this.running.add(child);
    let errors = "";
    child.stderr?.setEncoding("utf8").on("data", (text: string) => {
      errors += text;
    });
    child.on("error", (error) => this.report(`${node.id}: ${error.message}`));
    child.on("close", (code, signal) => {
      this.running.delete(child);
      if (this.phase === "stopping" || this.failure !== null) return;
      process.stderr.write(errors);
      const how = code === null ? `was killed by ${signal}` : `exited with code ${code}`;
      this.onExit(node, how);
      if (this.phase === "starting") this.failure = code || exitCodes.software;
    });
  }

  private onExit(node: LocalNode, how: string): void {
    const restartMs = this.phase === "running" ? this.options.restartMs : null;
    const next = restartMs === null ? "" : `; it starts again in ${restartMs / 1000} s`;
    this.report(`${node.id} (pid ${node.pid}) ${how}${next}`);
    if (restartMs === null) return;
    void pause(restartMs).then(() => {
      if (this.phase !== "running") return;
      this.launch(node);
      this.report(`${node.id} has started again with pid ${node.pid}`);
    });
  }

  /** Stops all nodes, and removes the directory if it is temporary. */
  stop(): Promise<void> {
    this.phase = "stopping";
    this.stopped ??= this.stopNodes();
    return this.stopped;
  }

  private async stopNodes(): Promise<void> {
    const isTemporary = this.options.directory === null;
    const exited = Promise.all([...this.running].map((child) => once(child, "close")));
    if (!isTemporary) {
      for (const child of this.running) child.kill("SIGTERM");
      await Promise.race([exited, pause(stopMsMax)]);
    }
    for (const child of this.running) child.kill("SIGKILL");
    await exited;
    if (isTemporary && this.directory !== "")
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 3 });
  }
}

function isReady({ url }: LocalNode): Promise<boolean> {
  return new Promise((resolve) => {
    const options = { agent: false, signal: AbortSignal.timeout(probeMs) };
    get(`${url}/readyz`, options, (response) => resolve(response.resume().statusCode === 200)).on(
      "error",
      () => resolve(false),
    );
  });
}
