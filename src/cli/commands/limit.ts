/** `quorumq limit`: manages concurrency and rate limits. */

import type { LimitCalls } from "../../clients/typescript/namespaces/limits.ts";
import type { LimitKeyRecord, LimitRecord } from "../../common/api/generated/types.ts";
import { type LimitRule, limitOfFields } from "../../common/base/limit-rules.ts";
import { usageError } from "../exit-codes.ts";
import { parseName } from "../flags.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";
import { type ChangeFlags, requestFlags, unsetOption } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

const setFlags = requestFlags("setLimit");
const keyFlags = requestFlags("setLimitKey");

export function registerLimits({ program, act }: Registry): void {
  const limit = program
    .command("limit")
    .description("manage concurrency and rate limits (admin)")
    .addHelpText("after", examples);
  setFlags
    .addTo(limit.command("set <name>"))
    .description("create or update a limit; running tasks are not affected")
    .addOption(unsetOption())
    .option("--replace", "replace the whole limit: omitted settings are removed")
    .action(act(runLimitSet));
  limit
    .command("list")
    .description("print all limits and their usage")
    .action(
      act(async (session) => {
        await session.output.list(
          "limits",
          (await session.viewClient()).limits.list(),
          columns,
          row,
        );
      }),
    );
  limit
    .command("get <name>")
    .description("print one limit")
    .action(
      act(async (session, args) => {
        const name = parseName("limit", args);
        show(session, await (await session.viewClient()).limits.get(name));
      }),
    );
  limit
    .command("delete <name>")
    .description("delete a limit; its queues continue without it")
    .action(
      act(async (session, args) => {
        const name = parseName("limit", args);
        await (await session.client()).limits.delete(name);
        session.output.print({ name, deleted: true }, () => [`${name} is deleted`]);
      }),
    );
  const onKey = (verb: string, description: string, call: KeyCall) =>
    limit
      .command(`${verb} <name> <fairness-key>`)
      .description(description)
      .action(
        act(async (session, args, flags) => {
          const [name, key = ""] = [parseName("limit", args), args[1]];
          const record = await call((await session.client()).limits, name, key, flags);
          session.output.print(record, () => [session.output.table(keyColumns, keyRows(record))]);
        }),
      );
  onKey("get-key", "print a fairness key's overrides and usage", (limits, name, key) =>
    limits.getKey(name, key),
  );
  keyFlags.addTo(onKey("set-key", "override the given fields for one fairness key", setKey));
  onKey("reset-key", "remove all overrides of a fairness key", (limits, name, key) =>
    limits.resetKey(name, key),
  );
}

const examples = `
Examples:
  quorumq limit set stripe --concurrency 25 --rate 100 --key-concurrency 2
  quorumq queue set charges --limits stripe
  quorumq enqueue charges '{"amount": 7}' --fairness-key customer-12
  quorumq limit set-key stripe customer-12 --concurrency 0 --duration 1m`;

type KeyCall = (
  limits: LimitCalls,
  name: string,
  key: string,
  flags: object,
) => Promise<LimitKeyRecord>;

const setKey: KeyCall = (limits, name, key, flags) => {
  const { forSeconds, ...rule } = keyFlags.read(flags);
  if (Object.keys(rule).length === 0) throw usageError("--concurrency or --rate is needed");
  return limits.setKey(name, key, { ...rule, forSeconds });
};

/** Settings without a flag are kept. */
async function runLimitSet(
  session: CliSession,
  args: readonly string[],
  flags: ChangeFlags,
): Promise<void> {
  const change = setFlags.readChange(flags);
  const settings = change(null);
  if (Object.keys(settings).length === 0 && !flags.unset)
    throw usageError("--concurrency or --rate is needed");
  const client = await session.client();
  const name = parseName("limit", args);
  const saved =
    flags.replace === true ? client.limits.set(name, settings) : client.limits.update(name, change);
  show(session, await saved);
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
