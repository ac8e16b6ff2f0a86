/** Appends to a task's output, which is part of its history (engine/queue/state/task-history.ts). */

import { field, nullable, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { prefetchedTask, prefetchTask } from "../../../engine/queue/commands/task-refs.ts";
import { footprintOfStartedWork } from "../../../engine/queue/footprint.ts";
import type { CommandType, QueueModule } from "../../../engine/queue/module.ts";
import { col, taskState } from "../../../engine/queue/state/block.ts";
import { appendOutput, outputLength } from "../../../engine/queue/state/task-history.ts";

export interface AppendOutputCommand extends TaskAddress {
  readonly kind: "appendOutput";
  readonly tenant: string;
  readonly token: number;
  /** The length that the output must have; null = any. */
  readonly position: number | null;
  /** A chunk as JSON, and a line break. */
  readonly line: Buffer;
}

export interface OutputAppendedResult {
  readonly kind: "outputAppended";
  /** 0, or the number of an error. */
  readonly code: number;
  /** The new length of the output. */
  readonly position: number;
}

function rejected(code: keyof typeof errorCodes): OutputAppendedResult {
  return { kind: "outputAppended", code: errorCodes[code].number, position: 0 };
}

const appendOutputCommand: CommandType<AppendOutputCommand, OutputAppendedResult> = {
  ...structCodec<AppendOutputCommand>("appendOutput", {
    tenant: field.latin1,
    blockKey: field.latin1,
    offset: field.u8,
    token: field.varint,
    position: nullable(field.varint),
    line: field.sized,
  }),
  number: 95,
  admission: () => footprintOfStartedWork,
  purpose: () => "store",
  prefetch: (state, command) => prefetchTask(state, command, null),
  apply(state, command) {
    const task = prefetchedTask(state, command);
    if (!task) return rejected("not_found");
    const { block, offset } = task;
    const isLeased = block.get(col.STATE, offset) === taskState.leased;
    if (!isLeased || block.get(col.TOKEN, offset) !== command.token) return rejected("lease_lost");
    const length = outputLength(state, block, offset);
    if ((command.position ?? length) !== length) return rejected("precondition_failed");
    const position = length + command.line.length;
    if (position > constants.taskOutputBytes) return rejected("payload_too_large");
    appendOutput(state, block, offset, command.line);
    return { kind: "outputAppended", code: 0, position };
  },
  result: structCodec<OutputAppendedResult>("outputAppended", {
    code: field.u8,
    position: field.varint,
  }),
};

export const outputModule = { commands: [appendOutputCommand] } as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    output: typeof outputModule;
  }
}
