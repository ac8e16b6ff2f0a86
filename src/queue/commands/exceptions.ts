/** Fails and nacks that also report what the handler threw (base/task/exception.ts). */
import { DecodeError } from "../../base/bytes.ts";
import { featureLevels } from "../../base/feature-level.ts";
import type { SettleBody, SettleResult } from "../command.ts";
import type { CommandType, QueueModule } from "../module.ts";
import { blocksOf, correctCosts, prefetchSettle, settle, settledCodec } from "./settle.ts";

export interface SettleWithExceptionsCommand extends SettleBody {
  readonly kind: "settleWithExceptions";
  /** The actual cost by item; 0 = the cost that the task was created with. */
  readonly costs: readonly number[];
  /** One encoded exception per item (state/task-exceptions.ts). */
  readonly exceptions: readonly Buffer[];
}

const settleWithExceptions: CommandType<SettleWithExceptionsCommand, SettleResult> = {
  kind: "settleWithExceptions",
  number: 210,
  level: featureLevels.diagnostics,
  admission: "settle",
  result: settledCodec,
  encode(out, { tenant, workerId, count, costs, exceptions, groups }) {
    out.latin1(tenant);
    out.utf8(workerId);
    out.u16(count);
    for (const cost of costs) out.varint(cost);
    for (const exception of exceptions) out.sized(exception);
    out.bytes(groups);
  },
  decode(input) {
    const [tenant, workerId, count] = [input.latin1(), input.utf8(), input.u16()];
    if (count > input.left) throw new DecodeError(`${count} exceptions`);
    const costs = Array.from({ length: count }, () => input.varint());
    const exceptions = Array.from({ length: count }, () => input.sized());
    const groups = input.bytes(input.left);
    return { kind: "settleWithExceptions", tenant, workerId, count, costs, exceptions, groups };
  },
  prefetch: (state, command) => prefetchSettle(state, command, []),
  apply(state, command) {
    const blocks = blocksOf(state, command);
    correctCosts(state, command, blocks);
    return settle(state, command, blocks, command.exceptions);
  },
};

export const exceptionsModule = { commands: [settleWithExceptions] } as const satisfies QueueModule;
