/** Queries on definitions. Arguments and results are JSON, so property names are wire names. */
import { type PageArgs, pagePart, type Query } from "../../../engine/shard/queries/query.ts";
import { type DefinitionState, definitionsOf } from "./state.ts";

export interface DefinitionView extends DefinitionState {
  readonly queue: string;
}

type DefinitionsArgs = { readonly tenant: string; readonly queues: readonly string[] } | PageArgs;

export interface FoundDefinitions {
  /** The shard's queue time, and the same moment in wall time. */
  readonly nowMs: number;
  readonly wallMs: number;
  readonly views: readonly DefinitionView[];
}

export const definitionViewBytes = ({ content, baselines }: DefinitionView) =>
  content.length * (1 + baselines.length) + 1000;

/** Returns the definitions of some queues, or a page of all. */
export const definitionsQuery: Query<DefinitionsArgs, FoundDefinitions> = {
  name: "definitions",
  *run(shard, args) {
    const all = definitionsOf(shard.state);
    const isNamed = "queues" in args;
    const found = isNamed
      ? args.queues.flatMap((queue) => all.find(args.tenant, queue) ?? [])
      : yield* all.page(args);
    const views = yield* pagePart(
      found,
      ({ name, state }) => ({ ...state, queue: name }),
      isNamed ? undefined : definitionViewBytes,
    );
    const nowMs = shard.now();
    return { nowMs, wallMs: shard.state.wall.of(nowMs), views };
  },
};
