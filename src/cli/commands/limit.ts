/** `quorumq limit`: manages concurrency and rate limits. */

import type { LimitKeyRecord, LimitRecord } from "../../common/api/generated/types.ts";

import { type LimitRule, limitOfFields } from "../../common/base/limit-rules.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import type { Cell } from "../output.ts";
import { type ChangeFlags, requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

export const limitFlags = { set: requestFlags("setLimit"), setKey: requestFlags("setLimitKey") };

/** Settings without a flag are kept. @returns the exit code */
export async function runLimitSet(
  session: CliSession,
  args: readonly string[],
  flags: ChangeFlags & { readonly replace?: boolean },
): Promise<number> {
  const change = limitFlags.set.readChange(flags);
  const settings = change(null);
  if (Object.keys(settings).length === 0 && !flags.unset)
    throw usageError("--concurrency or --rate is needed");
  const client = await session.client();
  const name = nameOf(args);
  const saved =
    flags.replace === true ? client.limits.set(name, settings) : client.limits.update(name, change);
  show(session, await saved);
  return cliExitCodes.ok;
}

export async function runLimitList(session: CliSession): Promise<number> {
  const client = await session.client();
  return session.output.list("limits", client.limits.list(), columns, row);
}

export async function runLimit(
  session: CliSession,
  verb: "get" | "delete",
  args: readonly string[],
): Promise<number> {
  const name = nameOf(args);
  const client = await session.client();
  if (verb === "get") show(session, await client.limits.get(name));
  else {
    await client.limits.delete(name);
    session.output.print({ name, deleted: true }, () => [`${name} is deleted`]);
  }
  return cliExitCodes.ok;
}

export type LimitKeyVerb = "get-key" | "set-key" | "reset-key";

export async function runLimitKey(
  session: CliSession,
  verb: LimitKeyVerb,
  args: readonly string[],
  flags: object,
): Promise<number> {
  const [name, key = ""] = [nameOf(args), args[1]];
  const client = await session.client();
  const { forSeconds, ...rule } = limitFlags.setKey.read(flags);
  if (verb === "set-key" && Object.keys(rule).length === 0) {
    throw usageError("--concurrency or --rate is needed");
  }
  let record: LimitKeyRecord;
  if (verb === "reset-key") record = await client.limits.resetKey(name, key);
  else if (verb === "get-key") record = await client.limits.getKey(name, key);
  else record = await client.limits.setKey(name, key, { ...rule, forSeconds });
  session.output.print(record, () => [session.output.table(keyColumns, keyRows(record))]);
  return cliExitCodes.ok;
}

function nameOf([name = ""]: readonly string[]): string {
  if (!/^[A-Za-z0-9._:-]{1,128}$/u.test(name))
    throw usageError(`"${name}" is not a valid limit name`);
  return name;
}

function show({ output }: CliSession, limit: LimitRecord): void {
  output.print(limit, () => [
    output.table(columns, [row(limit)]),
    ...(limit.keys.length > 0 ? [output.table(keyColumns, limit.keys.flatMap(keyRows))] : []),
  ]);
}

const columns = [
  "LIMIT",
  "CONCURRENCY",
  "RATE",
  "PER KEY",
  "RUNNING",
  "USED",
  "WAITING",
  "FULL",
  "QUEUES",
];
const keyColumns = ["FAIRNESS KEY", "CONCURRENCY", "RATE", "EXPIRES", "RUNNING", "USED", "FULL"];

function row(limit: LimitRecord): readonly Cell[] {
  const { name, concurrency = "-", running, used, waiting, full, queues } = limit;
  const { perKey = {} } = limitOfFields(limit);
  const each = [perKey.concurrency && `${perKey.concurrency} concurrent`, rateOf(perKey)];
  const forKeys = each.filter((text) => text && text !== "-").join(", ") || "-";
  const state = full ? "yes" : "no";
  const use = [running, used, waiting, state];
  return [name, concurrency, rateOf(limit), forKeys, ...use, queues.join(" ")];
}

/** Returns one row for each override of the key. */
function keyRows(record: LimitKeyRecord): (readonly Cell[])[] {
  const { fairnessKey, overrides, running, used, full } = record;
  return (overrides.length > 0 ? overrides : [record]).map((override) => {
    const { concurrency = "-", expiresAt = "-" } = override;
    return [
      fairnessKey,
      concurrency,
      rateOf(override),
      expiresAt,
      running,
      used,
      full ? "yes" : "no",
    ];
  });
}

function rateOf({ rate, periodSeconds = 1, burst }: LimitRule): string {
  if (rate === undefined) return "-";
  return `${rate} per ${periodSeconds} s${burst === undefined ? "" : `, burst ${burst}`}`;
}
