/** `quorumq limit`: manages concurrency and rate limits. */

import { constants } from "../../base/constants/index.ts";
import {
  fieldsOfLimit,
  type LimitRule,
  limitOfFields,
  limitRanges,
  validateLimitRule,
} from "../../base/limit-rules.ts";
import type { LimitKeyRecord, LimitRecord } from "../../client/http/types/limits.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount, parseSeconds } from "../flags.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";

export interface LimitFlags {
  readonly concurrency?: string;
  readonly rate?: string;
  readonly period?: string;
  readonly burst?: string;
  readonly keyConcurrency?: string;
  readonly keyRate?: string;
  readonly keyPeriod?: string;
  readonly keyBurst?: string;
  readonly duration?: string;
  readonly replace?: boolean;
}

/** Settings without a flag are kept. @returns the exit code */
export async function runLimitSet(
  session: CliSession,
  args: readonly string[],
  flags: LimitFlags,
): Promise<number> {
  const perKey = ruleOf("--key-", {
    concurrency: flags.keyConcurrency,
    rate: flags.keyRate,
    period: flags.keyPeriod,
    burst: flags.keyBurst,
  });
  const rule = ruleOf("--", flags);
  const settings = fieldsOfLimit({ ...rule, perKey });
  if (Object.keys(settings).length === 0) throw usageError("--concurrency or --rate is needed");
  const client = await session.client();
  const name = nameOf(args);
  const saved =
    flags.replace === true
      ? client.limits.set(name, settings)
      : client.limits.update(name, (current) => ({ ...current, ...settings }));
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
  flags: LimitFlags,
): Promise<number> {
  const [name, key = ""] = [nameOf(args), args[1]];
  const client = await session.client();
  const rule = ruleOf("--", flags);
  const range = { min: 0, max: constants.delaySecondsMax };
  const forSeconds = parseSeconds("--duration", flags.duration, range);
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

type RuleFlags = Partial<Record<"concurrency" | "rate" | "period" | "burst", string | undefined>>;

/** @param prefix - the flags' prefix, for error messages */
function ruleOf(prefix: string, { concurrency, rate, period, burst }: RuleFlags): LimitRule {
  const count = (name: "concurrency" | "rate" | "burst", given: string) => {
    const { minimum: min, maximum: max } = limitRanges[name];
    return parseCount(prefix + name, given, { min, max });
  };
  const { minimum: min, maximum: max } = limitRanges.periodSeconds;
  const rule: LimitRule = {
    ...(concurrency !== undefined && { concurrency: count("concurrency", concurrency) }),
    ...(rate !== undefined && { rate: count("rate", rate) }),
    ...(period !== undefined && {
      periodSeconds: parseSeconds(`${prefix}period`, period, { min, max }),
    }),
    ...(burst !== undefined && { burst: count("burst", burst) }),
  };
  const fault = validateLimitRule(rule);
  if (fault) throw usageError(`${prefix}${fault.field.replace("Seconds", "")}: ${fault.text}`);
  return rule;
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
  const { fairnessKey, overrides = [], running, used, full } = record;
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
