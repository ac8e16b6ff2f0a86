/** Formats the exceptions of a task's attempts. */

import type { TaskDetailsRecord } from "../../common/api/generated/types.ts";
import type { ExceptionCause, TaskException } from "../../common/base/task/exception.ts";
import { stepOfAttempt } from "../../common/base/task/state-summary.ts";
import { printable } from "../terminal.ts";

/** The frames of Node.js and the SDK, which depend on how the attempt was started. */
const runtimeFrames = /\n +at .*(?:\bnode:|node_modules[\\/]quorumq|\(<anonymous>\)).*/gu;

/** Returns the class, message, stack and causes of each attempt. Repeated ones are printed once. */
export function exceptionLines({
  attemptHistory,
  exception,
}: TaskDetailsRecord): readonly string[] {
  const firstSeen = new Map<string, string>();
  const lines: string[] = [];
  for (const attempt of attemptHistory) {
    const { number, stepAttempt, exception: thrown } = attempt;
    if (thrown === undefined) continue;
    const label = stepAttempt ? `step ${stepOfAttempt(attempt)}` : `attempt ${number}`;
    const text = chainLines("", thrown).join("\n").replace(runtimeFrames, "");
    const earlier = firstSeen.get(text);
    if (earlier === undefined) {
      firstSeen.set(text, label);
      lines.push("", ...chainLines(label, thrown));
    } else lines.push("", printable(`${label}: the same error as ${earlier}`));
  }
  if (lines.length > 0 || exception === undefined) return lines;
  return ["", ...chainLines("last error", exception)];
}

export function chainLines(label: string, exception: TaskException): readonly string[] {
  const causes = (exception.causes ?? []).flatMap((cause) => errorLines("caused by", cause));
  return [...errorLines(label, exception), ...causes];
}

function errorLines(label: string, { type, message, stack = "" }: ExceptionCause): string[] {
  const title = [type, message].filter(Boolean).join(": ");
  // A JavaScript stack repeats the class and the message.
  const isRepeated = title !== "" && `${stack}\n`.startsWith(`${title}\n`);
  const frames = isRepeated ? stack.slice(title.length + 1) : stack;
  const [first = "", ...rest] = [title, frames]
    .filter(Boolean)
    .join("\n")
    .trimEnd()
    .split(/\r?\n/u);
  return [`${label}: ${first}`, ...rest.map((line) => `  ${line}`)].map((line) =>
    printable(line.replaceAll("\t", "    ")),
  );
}
