import { decodeJson, encodeJson } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Timers } from "../../../common/base/effects.ts";
import type { PeerState } from "../../../engine/transport/transport.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { catchDecodeError } from "./remote-shard.ts";

export interface BroadcastDeps {
  readonly routes: Pick<ShardRoutes, "callNode">;
  readonly peers: () => readonly Pick<PeerState, "storeId" | "connected">[];
  readonly timers: Timers;
}

/**
 * Sends a JSON request to all connected nodes. Never rejects.
 * @param kind - one of `rpcKinds`
 * @returns the non-null responses that arrived within `constants.nodeReportMs`
 */
export async function broadcast<Reply>(
  { routes, peers, timers }: BroadcastDeps,
  kind: number,
  request?: object,
): Promise<readonly Reply[]> {
  const body = request === undefined ? [] : [encodeJson(request)];
  const send = ({ storeId }: Pick<PeerState, "storeId">) =>
    new Promise<Reply | null>((resolve) => {
      const late = timers.after(constants.nodeReportMs, () => resolve(null));
      const done = (reply: Reply | null) => {
        late.cancel();
        resolve(reply);
      };
      const onResponse = (bytes: Buffer) => done(decodeJson<Reply | null>(bytes));
      routes.callNode(
        storeId,
        kind,
        catchDecodeError({ done: onResponse, failed: () => done(null) }),
        body,
      );
    });
  const replies = await Promise.all(
    peers()
      .filter(({ connected }) => connected)
      .map(send),
  );
  return replies.filter((reply) => reply !== null);
}
