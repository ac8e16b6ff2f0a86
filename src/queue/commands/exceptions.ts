import type { SettleResult } from "../command.ts";
import type { CommandType, QueueModule } from "../module.ts";
import {
  blocksOf,
  type CostedSettleBody,
  correctCosts,
  decodeCostedHeader,
  encodeCostedHeader,
  prefetchSettle,
  settle,
  settledCodec,
} from "./settle.ts";

export interface SettleWithExceptionsCommand extends CostedSettleBody {
  readonly kind: "settleWithExceptions";
  /** One encoded exception per item (state/task-exceptions.ts). */
  readonly exceptions: readonly Buffer[];
}

const settleWithExceptions: CommandType<SettleWithExceptionsCommand, SettleResult> = {
  kind: "settleWithExceptions",
  number: 210,
  admission: "settle",
  result: settledCodec,
  encode(out, command) {
    encodeCostedHeader(out, command);
    for (const exception of command.exceptions) out.sized(exception);
    out.bytes(command.groups);
  },
  decode(input) {
    const header = decodeCostedHeader(input);
    const exceptions = Array.from({ length: header.count }, () => input.sized());
    return { kind: "settleWithExceptions", ...header, exceptions, groups: input.bytes(input.left) };
  },
  prefetch: (state, command) => prefetchSettle(state, command, []),
  apply(state, command) {
    const blocks = blocksOf(state, command);
    correctCosts(state, command, blocks);
    return settle(state, command, blocks, command.exceptions);
  },
};

export const exceptionsModule = { commands: [settleWithExceptions] } as const satisfies QueueModule;
