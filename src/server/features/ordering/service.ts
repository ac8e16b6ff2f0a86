/** Lists and unblocks the keys of ordered queues. */

import { QueueError } from "../../../common/base/errors.ts";
import { homeShardOfKey, requiredShardOf } from "../../../common/base/task/home-shard.ts";
import { formatTaskAt } from "../../../common/base/task/id.ts";
import {
  mergePage,
  type NamedPage,
  type PageBounds,
  pageArgs,
  type ShardClient,
} from "../../router/shard-client.ts";
import { type BlockedKeyView, blockedKeysQuery } from "./queries.ts";

export class OrderingService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  async blockedKeys(
    tenant: string,
    queue: string,
    page: PageBounds,
  ): Promise<NamedPage<BlockedKeyView>> {
    const parts = await this.shards.queryAvailable(
      blockedKeysQuery,
      { ...pageArgs(tenant, page), queue },
      page,
    );
    return mergePage(parts, page, ({ key }) => key);
  }

  /**
   * Lets a blocked key continue.
   * @returns the id of the task that blocked it
   * @throws QueueError not_found if the key is not blocked
   */
  async skip(tenant: string, queue: string, key: string): Promise<string> {
    const { ids } = this.shards;
    const settings = this.shards.routes.settings()?.tenant(tenant)?.queues.get(queue)?.settings;
    const home =
      requiredShardOf(tenant, queue, settings, ids.length) ?? homeShardOfKey(key, ids.length);
    const command = { kind: "skipHead", tenant, queue, key } as const;
    const { code, blockKey, offset } = await this.shards.submit(home, command);
    if (code === 0) return formatTaskAt({ blockKey, offset }, { shard: home, shards: ids.length });
    throw new QueueError("not_found", "no failed task blocks this key", {
      field: "fairnessKey",
    });
  }
}
