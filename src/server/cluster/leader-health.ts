/**
 * Decides whether this node is healthy enough to lead: not with a slow disk, a wrong clock or too
 * little CPU. Free space is checked elsewhere. The decision follows the debounced health warnings
 * of `quorumq status`, so it takes half a minute to change.
 */

import { encodeJson } from "../../common/base/codec.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import {
  type HealthWarning,
  type HealthWarningKind,
  isQueueWarning,
} from "../../common/base/health-warning.ts";
import { type BroadcastDeps, broadcast } from "../router/remote/broadcast.ts";
import type { PeerRequest } from "../router/remote/rpc-client.ts";
import { rpcKinds } from "../router/remote/rpc-codec.ts";

const checkMs = 5_000;
/** Peers that must report the same problem. If only two nodes disagree, either may be at fault. */
const reportersMin = 2;
/**
 * A slow node that gets less than this fraction of a core is starved. Above it the node is merely
 * busy, and the next leader would be just as busy.
 */
const starvedCpuUsage = 0.3;

export interface LeaderHealthInput {
  /** Health warnings raised by this node, and by all other nodes. */
  readonly own: readonly HealthWarning[];
  readonly others: readonly HealthWarning[];
  /** CPU seconds used by this process per second. */
  readonly cpuUsage: number;
}

/** Returns the reason why the node should not lead, or null if there is none. */
export function ineligibilityReason(
  nodeId: string,
  { own, others, cpuUsage }: LeaderHealthInput,
): HealthWarningKind | null {
  const isConfirmed = (problem: HealthWarningKind) =>
    others.filter(({ kind, about }) => kind === problem && about === nodeId).length >= reportersMin;
  if (own.some(({ kind }) => kind === "slow_disk")) return "slow_disk";
  if (isConfirmed("wrong_clock")) return "wrong_clock";
  return isConfirmed("slow_node") && cpuUsage < starvedCpuUsage ? "slow_node" : null;
}

export interface LeaderHealthDeps extends BroadcastDeps, Pick<Effects, "clock" | "logger"> {
  readonly nodeId: string;
  readonly warnings: () => readonly HealthWarning[];
  /** Returns the total CPU time of this process, ms. */
  readonly cpuMs: () => number;
}

export class LeaderHealth {
  private readonly deps: LeaderHealthDeps;
  private problem: HealthWarningKind | null = null;
  private timer: TimerHandle;

  constructor(deps: LeaderHealthDeps) {
    this.deps = deps;
    this.timer = this.schedule();
  }

  get isHealthy(): boolean {
    return this.problem === null;
  }

  /** Replies to a peer's request for this node's health warnings. */
  handleRequest(request: PeerRequest): void {
    request.reply([encodeJson(this.deps.warnings().filter((warning) => !isQueueWarning(warning)))]);
  }

  stop(): void {
    this.timer.cancel();
  }

  private schedule(): TimerHandle {
    const { clock, timers, cpuMs } = this.deps;
    const [fromMs, cpuFromMs] = [clock.monotonicMs(), cpuMs()];
    return timers.after(checkMs, () => {
      this.timer = this.schedule();
      void this.check((cpuMs() - cpuFromMs) / (clock.monotonicMs() - fromMs));
    });
  }

  private async check(cpuUsage: number): Promise<void> {
    const { nodeId, warnings, logger } = this.deps;
    const others = (await broadcast<readonly HealthWarning[]>(this.deps, rpcKinds.warnings)).flat();
    const problem = ineligibilityReason(nodeId, { own: warnings(), others, cpuUsage });
    if (problem === this.problem) return;
    this.problem = problem;
    if (problem === null) logger.info("node is eligible for leadership again");
    else
      logger.warn("node is unhealthy, transferring leadership to healthy nodes", {
        warning: problem,
      });
  }
}
