/** Commands about limits. */
import {
  type LimitKeyVerb,
  limitFlags,
  runLimit,
  runLimitKey,
  runLimitList,
  runLimitSet,
} from "../commands/limit.ts";
import type { Registry } from "../registry.ts";
import { unsetOption } from "../request-flags.ts";

export function registerLimits({ program, act }: Registry): void {
  const limit = program
    .command("limit")
    .description("manage concurrency and rate limits (admin)")
    .addHelpText("after", examples);
  limitFlags.set
    .addTo(limit.command("set <name>"))
    .description("create or update a limit; running tasks are not affected")
    .addOption(unsetOption())
    .option("--replace", "replace the whole limit: omitted settings are removed")
    .action(act(runLimitSet));
  limit
    .command("list")
    .description("print all limits and their usage")
    .action(act((session) => runLimitList(session)));
  for (const [verb, description] of [
    ["get", "print one limit"],
    ["delete", "delete a limit; its queues continue without it"],
  ] as const) {
    limit
      .command(`${verb} <name>`)
      .description(description)
      .action(act((session, args) => runLimit(session, verb, args)));
  }
  const onKey = (verb: LimitKeyVerb, description: string) =>
    limit
      .command(`${verb} <name> <fairness-key>`)
      .description(description)
      .action(act((session, args, flags) => runLimitKey(session, verb, args, flags)));
  onKey("get-key", "print a fairness key's overrides and usage");
  limitFlags.setKey.addTo(onKey("set-key", "override the given fields for one fairness key"));
  onKey("reset-key", "remove all overrides of a fairness key");
}

const examples = `
Examples:
  quorumq limit set stripe --concurrency 25 --rate 100 --key-concurrency 2
  quorumq queue set charges --limits stripe
  quorumq enqueue charges '{"amount": 7}' --fairness-key customer-12
  quorumq limit set-key stripe customer-12 --concurrency 0 --duration 1m`;
