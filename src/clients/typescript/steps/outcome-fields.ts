/** Converts what a step has returned or thrown to the fields of its item. */
import { constants } from "../../../common/base/constants/index.ts";
import { boundException } from "../../../common/base/task/exception.ts";
import type { StepOp } from "../../../common/base/task/steps.ts";
import { describeThrown } from "../error-text.ts";
import { FailTask, PostponeTask, RetryTask } from "../errors.ts";
import { encodeValue } from "../values/encoding.ts";
import { exceptionOf } from "../worker/exception.ts";
import { failureTextOf } from "../worker/worker-task.ts";
import { fieldsOf, type StepLink } from "./link.ts";
import { errorDataOf } from "./step-errors.ts";

/** The options of a step, with durations in seconds. */
export interface AttemptRules {
  readonly maxAttempts?: number | undefined;
  readonly backoffPolicy?: string | undefined;
  readonly backoffSeconds?: number | undefined;
  readonly backoffMaxSeconds?: number | undefined;
  readonly timeLimitSeconds?: number | undefined;
}

export function failureFieldsOf(
  taskId: string,
  name: string,
  thrown: unknown,
  rules: AttemptRules,
): string {
  const hasDelay = thrown instanceof RetryTask || thrown instanceof PostponeTask;
  const postpone = thrown instanceof PostponeTask || undefined;
  const given = hasDelay ? thrown.delaySeconds : undefined;
  const delaySeconds = given && Math.min(Math.max(given, 0), constants.delaySecondsMax);
  return fieldsOf({
    ...rules,
    timeLimitSeconds: undefined,
    ...(thrown instanceof FailTask && { maxAttempts: 1 }),
    error: failureTextOf(thrown) || `the step "${name}" has failed`,
    exception: boundException(exceptionOf(thrown)) ?? undefined,
    errorData: errorDataOf(thrown, `${taskId}:${name}`),
    delaySeconds: postpone ? delaySeconds || 1 : delaySeconds,
    postpone,
  });
}

const unstorableText = "has run, but its value cannot be stored";

/** It is final, because another attempt would repeat the work and end in the same way. */
function unstorable(name: string, reason: string): FailTask {
  return new FailTask(`the step "${name}" ${unstorableText}: ${reason}`);
}

/** Returns whether an error is only about a step's value, after its function had succeeded. */
export function isUnstorableError(text = ""): boolean {
  return text.startsWith("the step ") && text.includes(unstorableText);
}

/** Returns undefined for no value. @throws FailTask if it could not come back equal */
export function stepValueJson(name: string, path: string, value: unknown): string | undefined {
  try {
    return value === undefined ? undefined : JSON.stringify(encodeValue(value, path));
  } catch (error) {
    throw unstorable(name, error instanceof Error ? error.message : describeThrown(error, 0));
  }
}

/**
 * Logs a `save` whose result the server has rejected, and returns the fields of the `fail` that replaces it.
 * @throws FailTask for a `checkpoint`
 */
export function failureOfRejected(
  link: StepLink,
  op: StepOp,
  fields: string,
  reason: string,
): string {
  const kept = fields.slice(0, fields.indexOf(',"result":'));
  const { name, attempt = 1 } = JSON.parse(`{${kept.slice(1)}}`) as {
    name: string;
    attempt?: number;
  };
  const path = op === "save" ? "result" : "state";
  const error = unstorable(name, reason.replace(/items\[\d+\]\.result/u, path));
  if (op !== "save") throw error;
  link.logFailure?.(name, attempt, error);
  return kept + failureFieldsOf(link.taskId, name, error, {});
}
