/** What a node reports about itself to other nodes. */
import { localLevels } from "../../common/base/feature-level.ts";
import { packageVersion } from "../../common/platform/package.ts";
import type { Config } from "../config/config.ts";
import { isEncrypted, peerListener } from "../config/rules.ts";
import { formatAddress } from "../config/value-types.ts";
import type { NodeDescription } from "../router/admin/cluster-status.ts";
import { nodeIdOf } from "./hash-layout.ts";

/** @param timeZones - the name of the time zone database */
export function describeNode(
  config: Config,
  timeZones: NodeDescription["timeZones"],
): NodeDescription {
  const { raft, hashRouting, peers } = config;
  const id = nodeIdOf(config);
  const http = peers.http.find((peer) => peer.id === id)?.url;
  const grpc = peers.grpc.find((peer) => peer.id === id) ?? config.grpc.addr[0];
  const isJoined = raft.enabled || hashRouting.enabled;
  const nodes = hashRouting.enabled ? hashRouting.nodes : raft.peers;
  const listed = nodes.find((peer) => peer.id === id);
  return {
    id,
    version: packageVersion(),
    timeZones,
    levels: localLevels(config.featureLevelMax),
    raftEnabled: raft.enabled,
    raftAddr: isJoined ? formatAddress(listed ?? peerListener(config)) : "",
    httpUrl: http ?? `${isEncrypted(config) ? "https" : "http"}://${formatAddress(config.http)}`,
    grpcAddr: grpc ? formatAddress(grpc) : "",
  };
}
