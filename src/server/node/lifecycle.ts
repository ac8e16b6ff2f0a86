/**
 * The lifecycle of a node's process: starting → running → stopping → exited. A fatal error exits
 * from any phase.
 *
 * SIGTERM and SIGINT stop the node gracefully, after the start has completed, and exit with 0. A
 * second signal exits immediately. SIGHUP reloads the tokens and the node secrets.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { describeError, exitCodeOf, exitCodes } from "../config/exit-code.ts";
import type { ManagedNode } from "../config/node-environment.ts";

/** The part of `process` that the lifecycle uses. */
export interface ProcessControl {
  on(event: string, listener: (value: unknown) => void): unknown;
  exit(code: number): void;
}

type Phase = "starting" | "running" | "stopping" | "exited";
type StopSignal = "SIGTERM" | "SIGINT";

/** 128 + the signal's number, as shells report it. */
const signalExitCodes: Readonly<Record<StopSignal, number>> = { SIGTERM: 143, SIGINT: 130 };

export class NodeLifecycle {
  private readonly node: ManagedNode;
  private readonly effects: Pick<Effects, "logger" | "timers">;
  private readonly host: ProcessControl;
  private phase: Phase = "starting";
  /** The first stop signal received. */
  private stopSignal: StopSignal | null = null;

  constructor(node: ManagedNode, effects: NodeLifecycle["effects"], host: ProcessControl) {
    this.node = node;
    this.effects = effects;
    this.host = host;
  }

  /** Starts the node. Resolves when it is serving or has exited. */
  async run(): Promise<void> {
    this.host.on("uncaughtException", (error) => this.fail(error));
    this.host.on("unhandledRejection", (error) => this.fail(error));
    this.host.on("SIGTERM", () => this.signal("SIGTERM"));
    this.host.on("SIGINT", () => this.signal("SIGINT"));
    this.host.on("SIGHUP", () => void this.reload());
    try {
      await this.node.start();
    } catch (error) {
      this.fail(error);
      return;
    }
    if (this.phase !== "starting") return;
    this.phase = "running";
    if (this.stopSignal !== null) await this.stop(this.stopSignal);
  }

  private signal(name: StopSignal): void {
    if (this.stopSignal !== null) {
      this.exit(signalExitCodes[name]);
      return;
    }
    this.stopSignal = name;
    if (this.phase === "running") void this.stop(name);
  }

  private async stop(name: StopSignal): Promise<void> {
    this.phase = "stopping";
    this.effects.logger.info("stopping", { signal: name });
    const ms = constants.stopSeconds * 1000;
    const watchdog = this.effects.timers.after(ms, () =>
      this.fail(new Error(`not stopped after ${ms} ms`)),
    );
    try {
      await this.node.stop();
    } catch (error) {
      this.fail(error);
      return;
    }
    watchdog.cancel();
    this.effects.logger.info("stopped");
    this.exit(exitCodes.ok);
  }

  private async reload(): Promise<void> {
    if (this.phase !== "running") return;
    try {
      await this.node.reloadTokens();
      this.effects.logger.info("tokens reloaded");
    } catch (error) {
      const reason = describeError(error).join("; ");
      this.effects.logger.error("failed to reload tokens; keeping the current ones", { reason });
    }
  }

  private fail(error: unknown): void {
    if (this.phase === "exited") return;
    const code = exitCodeOf(error);
    const lines = describeError(error);
    // Someone watches the terminal during startup. Afterwards only the log is kept.
    if (this.phase === "starting") for (const line of lines) console.error(`quorumq: ${line}`);
    else this.effects.logger.error("exiting", { reason: lines.join("\n"), exitCode: code });
    this.exit(code);
  }

  private exit(code: number): void {
    this.phase = "exited";
    this.host.exit(code);
  }
}
