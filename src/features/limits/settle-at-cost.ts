import type { SettleResult } from "../../queue/command.ts";
import {
  blocksOf,
  type CostedSettleBody,
  correctCosts,
  decodeCostedHeader,
  encodeCostedHeader,
  prefetchSettle,
  settle,
  settledCodec,
} from "../../queue/commands/settle.ts";
import type { CommandType, QueueModule } from "../../queue/module.ts";

export interface SettleAtCostCommand extends CostedSettleBody {
  readonly kind: "settleAtCost";
}

const settleAtCost: CommandType<SettleAtCostCommand, SettleResult> = {
  kind: "settleAtCost",
  number: 73,
  admission: "settle",
  result: settledCodec,
  encode(out, command) {
    encodeCostedHeader(out, command);
    out.bytes(command.groups);
  },
  decode(input) {
    return { kind: "settleAtCost", ...decodeCostedHeader(input), groups: input.bytes(input.left) };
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
