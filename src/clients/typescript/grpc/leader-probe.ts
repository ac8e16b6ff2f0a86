/**
 * Queries the other nodes of a cluster about one that does not respond, or lacks leaders. That
 * node may be busy, paused or partitioned, and the others elect a new leader only in the last two cases. The client
 * therefore stays with a slow leader and switches only when there is a new one.
 */

import type { WireNode } from "../../../common/api/protobuf/events.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { LeaderHint } from "../../../common/base/errors.ts";
import type { GrpcSessionDeps } from "./connect.ts";
import type { OpenStream, ServerEvent } from "./stream.ts";

export class LeaderProbe {
  private readonly deps: GrpcSessionDeps;
  private readonly streams = new Set<OpenStream>();

  constructor(deps: GrpcSessionDeps) {
    this.deps = deps;
  }

  /**
   * Queries the other nodes in parallel for a limited time. Does nothing while a probe is in
   * progress.
   * @param hello - the encoded hello message
   * @param leaderIn - returns the node to switch to, if another node's event names one
   * @param found - called at most once, with that node
   */
  run(
    hello: Buffer,
    leaderIn: (event: ServerEvent) => LeaderHint | undefined,
    found: (leader: LeaderHint) => void,
  ): void {
    if (this.streams.size > 0) return;
    const { effects, endpoints, open } = this.deps;
    const end = (): void => {
      timer.cancel();
      for (const stream of this.streams) stream.end();
      this.streams.clear();
    };
    const timer = effects.timers.after(constants.clientLeaderCheckMs, end);
    for (const endpoint of endpoints.others.slice(0, constants.clientLeaderCheckNodes)) {
      const stream = open(endpoint, {
        event: (event) => {
          const leader = this.streams.has(stream) ? leaderIn(event) : undefined;
          if (leader === undefined) return;
          end();
          found(leader);
        },
        ended: () => this.streams.delete(stream),
      });
      this.streams.add(stream);
      stream.write(hello);
    }
    if (this.streams.size === 0) timer.cancel();
  }
}

/** Finds a leader, unless the unresponsive node still leads. */
export function otherLeader(suspectId: string, event: ServerEvent): LeaderHint | undefined {
  if (event.kind === "error")
    return event.leader?.leaderId === suspectId ? undefined : event.leader;
  if (event.kind !== "hello_ack" && event.kind !== "cluster") return undefined;
  const leads = ({ id, shardsLed }: WireNode) => id === suspectId && shardsLed.length > 0;
  if (event.nodes.some(leads)) return undefined;
  return hintOf(event.nodes.find(({ shardsLed }) => shardsLed.length > 0));
}

/** Finds another node that leads a shard which is not in `known`. */
export function unknownLeader(
  ownId: string,
  known: readonly number[],
  event: ServerEvent,
): LeaderHint | undefined {
  if (event.kind !== "hello_ack" && event.kind !== "cluster") return undefined;
  const isNew = (shard: number) => !known.includes(shard);
  return hintOf(event.nodes.find(({ id, shardsLed }) => id !== ownId && shardsLed.some(isNew)));
}

function hintOf(leader: WireNode | undefined): LeaderHint | undefined {
  if (leader === undefined) return undefined;
  const { id: leaderId, grpcAddr: leaderGrpc, httpAddr: leaderHttp, shardsLed } = leader;
  return { shard: shardsLed[0] ?? 0, term: 0, leaderId, leaderGrpc, leaderHttp };
}
