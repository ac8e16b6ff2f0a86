/** `quorumq queue settings` and `queue set`. */

import { constants } from "../../base/constants/index.ts";
import { breakerRanges, type QueueSettings } from "../../base/task/queue-settings.ts";
import type { FinalState } from "../../base/webhooks.ts";
import type { QueueSettingsRecord } from "../../client/http/types/queues.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { definedOf, parseCount, parseQueue, parseSeconds } from "../flags.ts";
import type { CliSession } from "../session.ts";
import { taskFieldsOf } from "../task-options.ts";

export interface QueueSetFlags {
  readonly maxAttempts?: string;
  readonly limits?: readonly string[];
  readonly keyWeights?: readonly string[];
  readonly breakerFailures?: string;
  readonly keyBreakerFailures?: string;
  readonly breakerSeconds?: string;
  readonly copyTo?: readonly string[];
  readonly webhook?: string;
  /** The server validates the values. */
  readonly webhookStates?: readonly FinalState[];
  readonly priorities?: readonly string[];
  readonly deadLetterQueue?: string;
  readonly ordered?: boolean;
  readonly onFailure?: QueueSettings["onFailure"];
  readonly singleShard?: boolean;
  readonly eventLogSize?: string;
  readonly maxCompleted?: string;
  readonly maxFailed?: string;
  readonly requeueExpiredLeases?: boolean;
  readonly replace?: boolean;
}

export async function runQueueSettings(
  session: CliSession,
  args: readonly string[],
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  show(session, queue, await (await session.client()).queues.getSettings(queue));
  return cliExitCodes.ok;
}

/** Settings without a flag are kept. @returns the exit code */
export async function runQueueSet(
  session: CliSession,
  args: readonly string[],
  flags: QueueSetFlags,
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  const settings = settingsOf(flags);
  const client = await session.client();
  const saved =
    flags.replace === true
      ? client.queues.set(queue, settings)
      : client.queues.update(queue, (current) => ({ ...current, ...settings }));
  show(session, queue, await saved);
  return cliExitCodes.ok;
}

function priorityOf(text: string): number {
  return parseCount("--priorities", text, { min: 0, max: constants.priorityMax });
}

function settingsOf(flags: QueueSetFlags): QueueSettings {
  const { limits, keyWeights, copyTo, webhook, webhookStates, ordered, onFailure } = flags;
  const { breakerFailures, breakerSeconds } = breakerRanges;
  const failures = { min: breakerFailures.minimum, max: breakerFailures.maximum };
  const duration = { min: breakerSeconds.minimum, max: breakerSeconds.maximum };
  const attempts = { min: 1, max: constants.maxAttemptsMax };
  const events = { min: 1, max: constants.eventLogSizeMax };
  const retained = { min: 0, max: constants.retainedCountMax };
  return definedOf({
    ...taskFieldsOf(flags),
    limits,
    keyWeights,
    copyTo,
    webhook,
    webhookStates,
    ordered,
    onFailure,
    singleShard: flags.singleShard,
    eventLogSize: parseCount("--event-log-size", flags.eventLogSize, events),
    maxCompleted: parseCount("--max-completed", flags.maxCompleted, retained),
    maxFailed: parseCount("--max-failed", flags.maxFailed, retained),
    requeueExpiredLeases: flags.requeueExpiredLeases,
    priorities: flags.priorities?.map(priorityOf),
    deadLetterQueue: parseQueue(flags.deadLetterQueue),
    breakerFailures: parseCount("--breaker-failures", flags.breakerFailures, failures),
    keyBreakerFailures: parseCount("--key-breaker-failures", flags.keyBreakerFailures, failures),
    breakerSeconds: parseSeconds("--breaker-seconds", flags.breakerSeconds, duration),
    maxAttempts: parseCount("--max-attempts", flags.maxAttempts, attempts),
  });
}

function show({ output, terminal }: CliSession, queue: string, record: QueueSettingsRecord): void {
  const { warnings = [], ...settings } = record;
  for (const text of warnings) terminal.note(`warning: ${text}`);
  output.print({ queue, ...record }, () => {
    const rows = Object.entries(settings).map(([name, value]) => `${name}: ${String(value)}`);
    return rows.length === 0 ? [`${queue} has no settings of its own`] : rows;
  });
}
