/** `quorumq queue settings` and `queue set`. */

import { constants } from "../../base/constants/index.ts";
import {
  breakerRanges,
  pickQueueSettings,
  type QueueSettings,
} from "../../base/task/queue-settings.ts";
import type { FinalState } from "../../base/webhooks.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseCount, parseQueue, parseSeconds } from "../flags.ts";
import type { QueueSettingsRecord } from "../old-records.ts";
import type { CliSession } from "../session.ts";
import { taskFieldsOf } from "../task-options.ts";

export interface QueueSetFlags {
  readonly maxAttempts?: string;
  readonly limit?: readonly string[];
  readonly keyWeight?: readonly string[];
  readonly breaker?: string;
  readonly keyBreaker?: string;
  readonly breakerRest?: string;
  readonly copyTo?: readonly string[];
  readonly webhook?: string;
  readonly webhookEnd?: readonly string[];
  readonly priorities?: readonly string[];
  readonly deadLetters?: string;
  readonly ordered?: boolean;
  readonly onDead?: QueueSettings["onDead"];
  readonly replace?: boolean;
}

export async function runQueueSettings(
  session: CliSession,
  args: readonly string[],
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  show(session, queue, await (await session.http()).queueSettings(queue));
  return cliExitCodes.ok;
}

/** Settings without a flag are kept. @returns the exit code */
export async function runQueueSet(
  session: CliSession,
  args: readonly string[],
  flags: QueueSetFlags,
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  const { maxAttempts, limit, keyWeight, copyTo, webhook, webhookEnd } = flags;
  const { priorities, deadLetters, ordered, onDead } = flags;
  const range = { min: 1, max: constants.maxAttemptsMax };
  const settings = pickQueueSettings({
    ...taskFieldsOf(flags),
    ...(limit !== undefined && { limits: limit }),
    ...(keyWeight !== undefined && { keyWeights: keyWeight }),
    ...(copyTo !== undefined && { copyTo }),
    ...(webhook !== undefined && { webhook }),
    // The server validates the values.
    ...(webhookEnd !== undefined && { webhookStates: webhookEnd as readonly FinalState[] }),
    ...(onDead !== undefined && { onDead }),
    ...(ordered !== undefined && { ordered }),
    ...(priorities !== undefined && { priorities: priorities.map(priorityOf) }),
    ...(deadLetters !== undefined && { deadLetterQueue: parseQueue(deadLetters) }),
    ...breakerOf(flags),
    ...(maxAttempts !== undefined && {
      maxAttempts: parseCount("--max-attempts", maxAttempts, range),
    }),
  });
  const http = await session.http();
  const saved =
    flags.replace === true
      ? http.setQueue(queue, settings ?? {})
      : http.updateQueue(queue, (current) => ({ ...current, ...settings }));
  show(session, queue, await saved);
  return cliExitCodes.ok;
}

function priorityOf(text: string): number {
  return parseCount("--priorities", text, { min: 0, max: constants.priorityMax });
}

function breakerOf({ breaker, keyBreaker, breakerRest }: QueueSetFlags): QueueSettings {
  const { breakerFailures, breakerSeconds } = breakerRanges;
  const failures = { min: breakerFailures.minimum, max: breakerFailures.maximum };
  const duration = { min: breakerSeconds.minimum, max: breakerSeconds.maximum };
  return {
    ...(breaker !== undefined && { breakerFailures: parseCount("--breaker", breaker, failures) }),
    ...(keyBreaker !== undefined && {
      keyBreakerFailures: parseCount("--key-breaker", keyBreaker, failures),
    }),
    ...(breakerRest !== undefined && {
      breakerSeconds: parseSeconds("--breaker-rest", breakerRest, duration),
    }),
  };
}

function show({ output, terminal }: CliSession, queue: string, record: QueueSettingsRecord): void {
  const { warnings = [], ...settings } = record;
  for (const text of warnings) terminal.note(`warning: ${text}`);
  output.print({ queue, ...record }, () => {
    const rows = Object.entries(settings).map(([name, value]) => `${name}: ${String(value)}`);
    return rows.length === 0 ? [`${queue} has no settings of its own`] : rows;
  });
}
