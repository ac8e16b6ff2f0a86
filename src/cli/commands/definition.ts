/** `quorumq definition`: shows the published definitions, and removes overrides. */

import type { DefinitionRecord } from "../../common/api/generated/types.ts";
import { parseName } from "../flags.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";

const columns = ["QUEUE", "VERSION", "STATE", "SCHEDULES", "OVERRIDES"];

function row({ queue, version, state, schedules, overrides }: DefinitionRecord): Cell[] {
  return [queue, version || "-", state, schedules.join(", ") || "-", overrides.join(", ") || "-"];
}

export function registerDefinitions({ program, act }: Registry): void {
  const definition = program
    .command("definition")
    .description("manage the definitions that workers have published (admin)");
  definition
    .command("list")
    .description("print the definitions in force and their overrides")
    .action(
      act(async (session) => {
        const { definitions } = await session.client();
        await session.output.list("definitions", definitions.list(), columns, row);
      }),
    );
  const descriptions = { get: "print one definition", reset: "discard a definition's overrides" };
  for (const verb of ["get", "reset"] as const) {
    definition
      .command(`${verb} <queue>`)
      .description(descriptions[verb])
      .action(
        act(async (session, args) => {
          const record = await (await session.client()).definitions[verb](parseName("queue", args));
          session.output.print(record, () => [session.output.table(columns, [row(record)])]);
        }),
      );
  }
  definition
    .command("delete <queue>")
    .description("delete a definition with its settings, its own limit and its schedules")
    .action(
      act(async (session, args) => {
        const queue = parseName("queue", args);
        await (await session.client()).definitions.delete(queue);
        session.output.print({ queue, deleted: true }, () => [
          `the definition of ${queue} is deleted`,
        ]);
      }),
    );
}
