/** A release that exists only in the simulator: this one, with a further level and a command of it. */
import { type NodeLevels, newestFeatureLevel } from "../../../src/common/base/feature-level.ts";
import { type CommandType, doneCodec } from "../../../src/engine/queue/module.ts";
import { ModuleRegistry, type NonCreateCommand } from "../../../src/engine/queue/registry.ts";
import { features } from "../../../src/server/node/features.ts";

export const nextLevel = newestFeatureLevel + 1;
export const nextLevels: NodeLevels = { reads: nextLevel, allows: nextLevel };

const probeType: CommandType<
  { readonly kind: "probe"; readonly tenant: string },
  { readonly kind: "done" }
> = {
  kind: "probe",
  number: 255,
  level: nextLevel,
  admission: "settle",
  result: doneCodec,
  encode: () => undefined,
  decode: () => ({ kind: "probe", tenant: "t" }),
  prefetch: () => null,
  apply: () => ({ kind: "done" }),
};

/** The command of the next level. It has no effect, but the current release cannot decode it. */
export const probe = { kind: "probe", tenant: "t" } as unknown as NonCreateCommand;

export const nextRegistry = new ModuleRegistry(
  [...features.flatMap(({ modules }) => modules), { commands: [probeType] }],
  nextLevel,
);
