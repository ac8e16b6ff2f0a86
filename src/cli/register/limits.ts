/** Commands about limits. */
import type { Command } from "commander";
import {
  type LimitFlags,
  type LimitKeyVerb,
  runLimit,
  runLimitKey,
  runLimitList,
  runLimitSet,
} from "../commands/limit.ts";
import type { Registry } from "../registry.ts";

export function registerLimits({ program, act }: Registry): void {
  const limit = program
    .command("limit")
    .description("manage concurrency and rate limits (admin)")
    .addHelpText("after", examples);
  addRuleOptions(limit.command("set <name>"))
    .description("create or update a limit; running tasks are not affected")
    .option("--key-concurrency <n>", "maximum concurrent tasks per fairness key")
    .option("--key-rate <n>", "maximum task starts per period and fairness key")
    .option("--key-period <duration>", "period of the per-key rate (default: 1s)")
    .option("--key-burst <n>", "maximum burst of the per-key rate")
    .option("--replace", "replace the whole limit: omitted settings are removed")
    .action(act<LimitFlags>((session, args, flags) => runLimitSet(session, args, flags)));
  limit
    .command("list")
    .description("print all limits and their usage")
    .action(act<LimitFlags>((session) => runLimitList(session)));
  for (const [verb, description] of [
    ["get", "print one limit"],
    ["delete", "delete a limit; its queues continue without it"],
  ] as const) {
    limit
      .command(`${verb} <name>`)
      .description(description)
      .action(act<LimitFlags>((session, args) => runLimit(session, verb, args)));
  }
  const onKey = (verb: LimitKeyVerb, description: string) =>
    limit
      .command(`${verb} <name> <fairness-key>`)
      .description(description)
      .action(act<LimitFlags>((session, args, flags) => runLimitKey(session, verb, args, flags)));
  onKey("get-key", "print a fairness key's overrides and usage");
  addRuleOptions(onKey("set-key", "override the given fields for one fairness key")).option(
    "--duration <duration>",
    "apply on top of other overrides, for this time",
  );
  onKey("reset-key", "remove all overrides of a fairness key");
}

/** Adds the options of a concurrency and rate rule. */
export function addRuleOptions(command: Command): Command {
  return command
    .option("-c, --concurrency <n>", "maximum concurrent tasks; 0 blocks all")
    .option("-r, --rate <n>", "maximum task starts, or total cost, per period")
    .option("--period <duration>", "period of the rate (default: 1s)")
    .option("--burst <n>", "maximum burst (default: the whole rate)");
}

const examples = `
Examples:
  quorumq limit set stripe --concurrency 25 --rate 100 --key-concurrency 2
  quorumq queue set charges --limits stripe
  quorumq enqueue charges '{"amount": 7}' --fairness-key customer-12
  quorumq limit set-key stripe customer-12 --concurrency 0 --duration 1m`;
