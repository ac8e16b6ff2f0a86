/** Reads and writes the placement table in shard 0, from any node. */
import type { Query } from "../../../engine/shard/queries/query.ts";
import type { PlacementStore } from "../../cluster/placement/cluster-map.ts";
import { decodeTable, encodeTable } from "../../cluster/placement/table-codec.ts";
import type { ShardClient } from "../../router/shard-client.ts";
import { storedTableOf } from "./commands.ts";

export const placementQuery: Query<{ readonly clusterId: string }, { table: string | null }> = {
  name: "placement",
  run: ({ state }, { clusterId }) => ({
    table: storedTableOf(state, clusterId)?.table.toString() ?? null,
  }),
};

export function createPlacementStore(shards: ShardClient, clusterId: () => string): PlacementStore {
  return {
    async read() {
      const { table } = await shards.query(0, placementQuery, { clusterId: clusterId() });
      return table === null ? null : decodeTable(Buffer.from(table));
    },
    async write(next, storedVersion) {
      const table = encodeTable(next);
      const fields = { clusterId: next.clusterId, version: next.version, table };
      const command = { kind: "setPlacement", tenant: "", storedVersion, ...fields } as const;
      return (await shards.submit(0, command, { bytes: table.length })).isSet;
    },
  };
}
