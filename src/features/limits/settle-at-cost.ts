/**
 * settleAtCost: settles tasks and reports their actual cost. The rate limits are corrected in the
 * same command and only while the lease is held, so a repeated settle has no effect.
 */
import { DecodeError } from "../../base/bytes.ts";
import { featureLevels } from "../../base/feature-level.ts";
import type { SettleBody, SettleResult } from "../../queue/command.ts";
import {
  blocksOf,
  correctCosts,
  prefetchSettle,
  settle,
  settledCodec,
} from "../../queue/commands/settle.ts";
import type { CommandType, QueueModule } from "../../queue/module.ts";

export interface SettleAtCostCommand extends SettleBody {
  readonly kind: "settleAtCost";
  /** By item; 0 = the cost that the task was created with. */
  readonly costs: readonly number[];
}

const settleAtCost: CommandType<SettleAtCostCommand, SettleResult> = {
  kind: "settleAtCost",
  number: 73,
  level: featureLevels.second,
  admission: "settle",
  result: settledCodec,
  encode(out, { tenant, workerId, count, costs, groups }) {
    out.latin1(tenant);
    out.utf8(workerId);
    out.u16(count);
    for (let i = 0; i < count; i++) out.varint(costs[i] ?? 0);
    out.bytes(groups);
  },
  decode(input) {
    const [tenant, workerId, count] = [input.latin1(), input.utf8(), input.u16()];
    if (count > input.left) throw new DecodeError(`${count} costs`);
    const costs = Array.from({ length: count }, () => input.varint());
    const groups = input.bytes(input.left);
    return { kind: "settleAtCost", tenant, workerId, count, costs, groups };
  },
  prefetch: (state, command) => prefetchSettle(state, command, []),
  apply(state, command) {
    const blocks = blocksOf(state, command);
    correctCosts(state, command, blocks);
    return settle(state, command, blocks);
  },
};

export const settleAtCostModule = { commands: [settleAtCost] } as const satisfies QueueModule;

declare module "../../queue/registry.ts" {
  interface RegisteredModules {
    settleAtCost: typeof settleAtCostModule;
  }
}
