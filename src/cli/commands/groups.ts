/** `quorumq groups`: shows ownership groups and edits their resources. */

import type { GroupRecord, ResourceAction } from "../../client/http/types/ownership.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import { iteratePages } from "../old-records.ts";
import type { CliSession } from "../session.ts";

export async function runGroups(session: CliSession): Promise<number> {
  const http = await session.http();
  const pages = iteratePages("groups", http.listGroups);
  const columns = ["group", "members", "resources", "without owner"];
  return session.output.list("groups", pages, columns, (row) => [
    row.group,
    row.members,
    row.resources,
    row.unowned,
  ]);
}

export async function runGroup(session: CliSession, name: string): Promise<number> {
  const record = await (await session.http()).group(parseQueue(name));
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
    output.table(["member", "owns", "weight", ""], members),
    "",
    output.table(["resource", "owner", "token", "since"], resources),
  ];
}

export async function runResources(
  session: CliSession,
  action: ResourceAction,
  [name = "", ...resources]: readonly string[],
): Promise<number> {
  const group = parseQueue(name);
  const http = await session.http();
  const changed = await http.editResources(group, action, resources.map(parseQueue));
  session.output.print({ group, changed }, () => [`${changed} resources changed`]);
  return cliExitCodes.ok;
}
