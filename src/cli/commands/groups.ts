/** `quorumq group`: shows ownership groups and edits their resources. */

import type { GroupRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import type { CliSession } from "../session.ts";

export async function runGroups(session: CliSession): Promise<number> {
  const client = await session.client();
  const columns = ["GROUP", "MEMBERS", "RESOURCES", "UNOWNED"];
  return session.output.list("groups", client.groups.list(), columns, (row) => [
    row.group,
    row.members,
    row.resources,
    row.unowned,
  ]);
}

export async function runGroup(session: CliSession, name: string): Promise<number> {
  const record = await (await session.client()).groups.get(parseQueue(name));
  session.output.print(record, () => linesOf(session, record));
  return cliExitCodes.ok;
}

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

export async function runResources(
  session: CliSession,
  action: "add" | "remove" | "pause" | "resume",
  [name = "", ...resources]: readonly string[],
): Promise<number> {
  const group = parseQueue(name);
  const client = await session.client();
  const changed = await client.groups[`${action}Resources`](group, resources.map(parseQueue));
  session.output.print({ group, changed }, () => [`${changed} resources changed`]);
  return cliExitCodes.ok;
}
