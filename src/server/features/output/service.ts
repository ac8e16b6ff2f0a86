import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes, QueueError } from "../../../common/base/errors.ts";
import type { ShardClient } from "../../router/shard-client.ts";
import { locateTask } from "../../router/task-reads.ts";
import type { AppendOutputCommand, OutputAppendedResult } from "./commands.ts";

const rejections = [
  new QueueError("not_found", "no such task"),
  new QueueError("lease_lost", "the task is not leased with this token"),
  new QueueError("precondition_failed", "the output does not end at this position: read it again", {
    field: "position",
  }),
  new QueueError(
    "payload_too_large",
    `the output of a task holds at most ${constants.taskOutputBytes} bytes`,
  ),
];

export class OutputService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  /** Returns the position after the chunk. @throws QueueError one of `rejections` */
  async append(
    tenant: string,
    id: Buffer,
    chunk: Pick<AppendOutputCommand, "token" | "position" | "line">,
  ): Promise<number> {
    const { shard, ...address } = locateTask(id, this.shards.routes.shardCount);
    const command = { kind: "appendOutput", tenant, ...address, ...chunk } as const;
    const hasEffect = ({ code }: OutputAppendedResult) => code === 0;
    const options = { bytes: chunk.line.length, forward: "ifConcerned", hasEffect } as const;
    const result = await this.shards.submit(shard, command, options);
    const error = rejections.find(({ code }) => errorCodes[code].number === result.code);
    if (error) throw error;
    return result.position;
  }
}
