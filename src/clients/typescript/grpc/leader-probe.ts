/**
 * Queries the other nodes of a cluster about one that does not respond. That node may be busy,
 * paused or partitioned, and the others elect a new leader only in the last two cases. The client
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
   * @param suspectId - id of the unresponsive node
   * @param hello - the encoded hello message
   * @param found - called at most once, if another node leads and the unresponsive one does not
   */
  run(suspectId: string, hello: Buffer, found: (leader: LeaderHint) => void): void {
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
          const leader = this.streams.has(stream) ? otherLeader(suspectId, event) : undefined;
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

function otherLeader(suspectId: string, event: ServerEvent): LeaderHint | undefined {
  if (event.kind === "error")
    return event.leader?.leaderId === suspectId ? undefined : event.leader;
  if (event.kind !== "hello_ack" && event.kind !== "cluster") return undefined;
  const leads = ({ id, shardsLed }: WireNode) => id === suspectId && shardsLed.length > 0;
  if (event.nodes.some(leads)) return undefined;
  const leader = event.nodes.find(({ shardsLed }) => shardsLed.length > 0);
  if (leader === undefined) return undefined;
  const { id: leaderId, grpcAddr: leaderGrpc, httpAddr: leaderHttp, shardsLed } = leader;
  return { shard: shardsLed[0] ?? 0, term: 0, leaderId, leaderGrpc, leaderHttp };
}
