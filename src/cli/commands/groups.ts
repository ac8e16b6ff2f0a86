/** `quorumq group`: shows ownership groups and edits their resources. */

import type { GroupRecord, GroupSummaryRecord } from "../../common/api/generated/types.ts";
import { parseQueue } from "../flags.ts";
import type { Registry } from "../registry.ts";
import type { CliSession } from "../session.ts";

export function registerGroups({ program, act }: Registry): void {
  const groups = program
    .command("group")
    .description("inspect ownership groups and change their resources")
    .addHelpText("after", groupExamples);
  groups
    .command("list", { isDefault: true })
    .description("print all groups with the number of their members and resources")
    .action(
      act(async (session) => {
        const found = (await session.viewClient()).groups.list();
        const columns = ["GROUP", "MEMBERS", "RESOURCES", "UNOWNED"];
        const rowOf = (one: GroupSummaryRecord) => [
          one.group,
          one.members,
          one.resources,
          one.unowned,
        ];
        await session.output.list("groups", found, columns, rowOf);
      }),
    );
  groups
    .command("get <group>")
    .description("print the members and the owner of each resource")
    .action(
      act(async (session, [name = ""]) => {
        const record = await (await session.client()).groups.get(parseQueue(name));
        session.output.print(record, () => linesOf(session, record));
      }),
    );
  for (const [action, description] of [
    ["add", "add resources, which are then assigned to members"],
    ["remove", "remove resources once their owners have finished"],
    ["pause", "leave resources unassigned until they are resumed"],
    ["resume", "assign paused resources again"],
  ] as const) {
    groups
      .command(`${action} <group> <resource...>`)
      .description(`${description} (admin)`)
      .action(
        act(async (session, [name = "", ...resources]) => {
          const group = parseQueue(name);
          const client = await session.client();
          const changed = await client.groups[`${action}Resources`](
            group,
            resources.map(parseQueue),
          );
          session.output.print({ group, changed }, () => [`${changed} resources changed`]);
        }),
      );
  }
}

const groupExamples = `
Examples:
  quorumq group add shards part-0 part-1 part-2
  quorumq group get shards
  quorumq group pause shards part-1`;

function linesOf({ output }: CliSession, { memberList, resourceList }: GroupRecord): string[] {
  const members = memberList.map(({ member, owned, weight, isStandby }) => {
    return [member, owned, weight, isStandby ? "standby" : ""];
  });
  const resources = resourceList.map(({ resource, owner = "-", token, since = "", isPaused }) => {
    return [resource, isPaused ? "(paused)" : owner, token === 0 ? "" : String(token), since];
  });
  return [
    output.table(["MEMBER", "OWNED", "WEIGHT", ""], members),
    "",
    output.table(["RESOURCE", "OWNER", "TOKEN", "SINCE"], resources),
  ];
}
