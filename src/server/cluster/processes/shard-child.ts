/** The primary's handle to one shard process. */
import { type ForkOptions, fork, spawnSync } from "node:child_process";
import type { Socket } from "node:net";
import type { Duplex } from "node:stream";
import type { Clock } from "../../../common/base/effects.ts";
import { ShardProcessError } from "../../config/exit-code.ts";
import {
  IpcChannel,
  type MirroredState,
  type PrimaryApi,
  type ShardProcessApi,
} from "./channel.ts";
import { pipeDescriptor } from "./pipe.ts";
import type { ShardStatus } from "./process-role.ts";

/** The sub-command of main.cts that a shard process runs. */
const command = "serve-shard";
/** A process is unresponsive if a status request is pending for this long, ms. */
const unresponsiveMs = 3_000;
/** A process with a longer backlog gets no connections or scrapes. */
const backlogMax = 256;

export class ShardChild {
  readonly id: number;
  readonly channel: IpcChannel<ShardProcessApi, PrimaryApi>;
  /** For the frames of other nodes (relay.ts). */
  readonly pipe: Duplex;
  /** The last scraped metrics. Reused while the process is unresponsive, so counters never drop. */
  metrics = "";
  private readonly clock: Clock;
  private readonly exited: Promise<void>;
  private last: ShardStatus = { reason: "", shards: [], groups: [], warnings: [] };
  /** When the pending status request was sent, monotonic ms; null if none is pending. */
  private requestedMs: number | null = null;
  private isClosing = false;
  private mirrored: Promise<void> = Promise.resolve();
  private isMirrorDue = false;

  /**
   * Starts the process. If it exits unexpectedly, an uncaught ShardProcessError stops the primary.
   */
  constructor(id: number, clock: Clock, handlers: PrimaryApi) {
    // The number only labels the process in `ps`.
    const child = fork(process.argv[1] as string, [command, String(id)], {
      ...withParentDeathSignal(),
      serialization: "advanced",
      stdio: ["ignore", "inherit", "inherit", "ipc", "pipe"],
      // Ctrl-C would kill a process that has not loaded its handlers yet.
      detached: true,
    });
    // A hung process would not notice the primary's exit and would keep its store locked.
    process.once("exit", () => child.kill("SIGKILL"));
    this.pipe = child.stdio[pipeDescriptor] as Duplex;
    this.id = id;
    this.clock = clock;
    this.channel = new IpcChannel(child, handlers);
    this.exited = new Promise((resolve) => {
      child.once("exit", (code, signal) => {
        if (!this.isClosing || code !== 0) throw new ShardProcessError(id, code ?? signal);
        resolve();
      });
    });
  }

  get status(): ShardStatus {
    const reason = `shard process ${this.id} is not responding`;
    return this.isUnresponsive ? { ...this.last, reason } : this.last;
  }

  /** Whether the process is responsive and can take another request. */
  get isReachable(): boolean {
    return !this.isClosing && !this.isUnresponsive && this.channel.backlog < backlogMax;
  }

  get isUnresponsive(): boolean {
    return (
      this.requestedMs !== null && this.clock.monotonicMs() - this.requestedMs > unresponsiveMs
    );
  }

  async refreshStatus(): Promise<void> {
    if (this.requestedMs !== null) return;
    this.requestedMs = this.clock.monotonicMs();
    this.last = await this.channel.request("status");
    this.requestedMs = null;
  }

  /** Sends a state that is read after this call. Calls share a request while an earlier one is pending. */
  mirror(read: () => MirroredState | null): Promise<void> {
    if (this.isMirrorDue) return this.mirrored;
    this.isMirrorDue = true;
    this.mirrored = this.mirrored.then(async () => {
      this.isMirrorDue = false;
      const state = read();
      if (state && !this.isClosing) await this.channel.request("mirror", state);
    });
    return this.mirrored;
  }

  async refreshMetrics(): Promise<void> {
    this.metrics = await this.channel.request("metrics");
  }

  /**
   * Passes a connection to the process. Returns false if it cannot take one now.
   * @param pendingMax - how many connections may be on their way to it
   */
  offer(socket: Socket, pendingMax: number): boolean {
    if (!this.isReachable || this.channel.backlog >= pendingMax) return false;
    // The socket stays open in this process until it has been sent.
    socket.on("error", () => socket.destroy());
    this.channel.notify("connection", null, socket);
    return true;
  }

  /** Resolves when the process has closed its shards and exited. */
  close(): Promise<void> {
    this.isClosing = true;
    this.channel.notify("close");
    return this.exited;
  }
}

/**
 * Returns the options with which Linux kills a process when its parent dies, even if it is stopped or
 * in an endless loop. Without util-linux, only a responsive process notices, and exits by itself.
 */
function withParentDeathSignal(): ForkOptions {
  const signal = ["--pdeathsig", "KILL"];
  if (spawnSync("setpriv", [...signal, "true"]).status !== 0) return {};
  return { execPath: "setpriv", execArgv: [...signal, process.execPath, ...process.execArgv] };
}
