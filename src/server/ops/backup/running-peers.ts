/** Finds the configured peers that are running in a cluster, so that `restore` can warn of them. */

import { randomBuffer } from "../../../common/base/bytes.ts";
import { localLevels } from "../../../common/base/feature-level.ts";
import { createIdentity } from "../../../engine/storage/store-directory.ts";
import { PeerConnection } from "../../../engine/transport/connection.ts";
import {
  createDialHandshake,
  type HandshakeDeps,
  nonceBytes,
} from "../../../engine/transport/handshake.ts";
import { dialSocket, type SocketEvents } from "../../../engine/transport/sockets.ts";
import { expectedIdentityOf } from "../../cluster/hash-layout.ts";
import type { Config } from "../../config/config.ts";
import type { NodeEffects } from "../../config/node-environment.ts";
import { createNodeTls } from "../../node/node-tls.ts";

/**
 * Introduces itself to each peer as a node of a new cluster, which only an empty node accepts.
 * Takes at most `constants.dialMs`.
 * @returns the names of the peers that rejected it for that reason
 */
export async function findPeersInCluster(
  config: Config,
  effects: NodeEffects,
): Promise<readonly string[]> {
  const { clusterId, nodeId, storeId } = createIdentity(effects.random, expectedIdentityOf(config));
  const levels = localLevels(config.featureLevelMax);
  const addresses = { raft: "", http: "", grpc: "" };
  const handshakes: HandshakeDeps = {
    nonce: () => randomBuffer(effects.random, nonceBytes),
    identity: () => ({ clusterId, nodeId, storeId, version: "", levels, ...addresses }),
    secrets: () => [config.raft.secret],
    checkPeer: () => null,
  };
  const tls = createNodeTls(config, effects);
  const isInCluster = (peer: Config["raft"]["peers"][number]) =>
    new Promise<boolean>((resolve) => {
      const handshake = createDialHandshake(handshakes, "bulk", peer.id);
      const dial = (events: SocketEvents) => dialSocket(peer, events, tls?.nodes);
      new PeerConnection(
        effects,
        handshake,
        {
          opened(connection) {
            connection.close();
            resolve(false);
          },
          frame: () => undefined,
          closed: (_, cause) => resolve(cause.kind === "rejected" && cause.reason === "cluster"),
        },
        { dial },
      );
    });
  const peers = config.raft.peers.filter(({ id }) => id !== nodeId);
  const found = await Promise.all(peers.map(isInCluster));
  tls?.stop();
  return peers.filter((_, i) => found[i]).map(({ id }) => id);
}
