/** `quorumq limit`: manages concurrency and rate limits. */

import { constants } from "../../base/constants/index.ts";
import {
  fieldsOfLimit,
  type LimitRule,
  limitOfFields,
  limitRanges,
  validateLimitRule,
} from "../../base/limit-rules.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount, parseSeconds } from "../flags.ts";
import type { LimitKeyRecord, LimitRecord } from "../old-records.ts";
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
  readonly for?: string;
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
  const http = await session.http();
  const name = nameOf(args);
  const saved =
    flags.replace === true
      ? http.setLimit(name, settings)
      : http.updateLimit(name, (current) => ({ ...current, ...settings }));
  show(session, await saved);
  return cliExitCodes.ok;
}

export async function runLimitList(session: CliSession): Promise<number> {
  const http = await session.http();
  return session.output.list("limits", http.allLimits(), columns, row);
}

export async function runLimit(
  session: CliSession,
  verb: "show" | "delete",
  args: readonly string[],
): Promise<number> {
  const name = nameOf(args);
  const http = await session.http();
  if (verb === "show") show(session, await http.limit(name));
  else {
    await http.deleteLimit(name);
    session.output.print({ name, deleted: true }, () => [`${name} is deleted`]);
  }
  return cliExitCodes.ok;
}

export async function runLimitKey(
  session: CliSession,
  verb: "key" | "reset-key",
  args: readonly string[],
  flags: LimitFlags,
): Promise<number> {
  const [name, key = ""] = [nameOf(args), args[1]];
  const http = await session.http();
  const rule = ruleOf("--", flags);
  const range = { min: 0, max: constants.delaySecondsMax };
  const until = flags.for && { forSeconds: parseSeconds("--for", flags.for, range) };
  let record: LimitKeyRecord;
  if (verb === "reset-key") record = await http.resetLimitKey(name, key);
  else if (Object.keys(rule).length === 0) record = await http.limitKey(name, key);
  else record = await http.setLimitKey(name, key, rule, until || {});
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
const keyColumns = ["KEY", "CONCURRENCY", "RATE", "UNTIL", "RUNNING", "USED", "FULL"];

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
  const { key, overrides = [], running, used, full } = record;
  return (overrides.length > 0 ? overrides : [record]).map((override) => {
    const { concurrency = "-", until = "-" } = override;
    return [key, concurrency, rateOf(override), until, running, used, full ? "yes" : "no"];
  });
}

function rateOf({ rate, periodSeconds = 1, burst }: LimitRule): string {
  if (rate === undefined) return "-";
  return `${rate} per ${periodSeconds} s${burst === undefined ? "" : `, burst ${burst}`}`;
}
