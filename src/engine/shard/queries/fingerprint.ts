/**
 * Decides which errors are the same: those with the same queue, step, class, innermost application frame,
 * and message apart from its numbers and ids. Status codes are compared.
 */

import { fnvHex } from "../../../common/base/fnv1a64.ts";
import type { ExceptionCause } from "../../../common/base/task/exception.ts";

/** The characters of a message that are shown and compared. */
const messageChars = 512;
/** Longer lines of a stack are not frames. This also bounds the time of the patterns. */
const frameChars = 512;

export interface ErrorSummary {
  /** The step that has failed, or "". */
  readonly step: string;
  /** The error's class, or "". */
  readonly type: string;
  readonly message: string;
  /** The innermost frame outside the runtime and libraries, as `function (file:line)`, or "". */
  readonly location: string;
  readonly fingerprint: string;
}

export function summarizeError(
  queue: string,
  { type = "", message = "", stack = "" }: ExceptionCause,
  step = "",
): ErrorSummary {
  const shown = message.slice(0, messageChars);
  const location = locationOf(stack);
  const stepPattern = normalizeStep(step);
  const parts = Buffer.from(JSON.stringify([queue, stepPattern, type, location, normalize(shown)]));
  return { step, type, message: shown, location, fingerprint: fnvHex(parts) };
}

/** Replaces the ids in a step's name, and keeps the words around them, as in `order-7-ship` or `ship2`. */
function normalizeStep(name: string): string {
  return name
    .replace(/(?:[\da-f]{4,8}-){4}[\da-f]{12}|[\w.+]+@[\w.-]+/giu, "#")
    .replace(/^(?![a-f]+\d)[a-z]+(?=\d+$)/iu, "$& ")
    .replace(/[a-z]*\d[a-z\d]*|\b[a-f]{8}\b/giu, "#");
}

/** The text before a status code, as in `HTTP/1.1 404`, `"statusCode": 429` or `SMTP error 550`. */
const statusLabel =
  /(?:https?(?:\/[\d.]+)?|smtp|ftp|status(?: of)?|code|error|response|responded(?: with)?)[\s"':=([]+$/iu;
const statusLabelChars = 24;

function isStatusCode(message: string, word: string, at: number): boolean {
  if (!/^[1-5]\d\d\.?$/u.test(word)) return false;
  return statusLabel.test(message.slice(Math.max(0, at - statusLabelChars), at));
}

/** Replaces each word that has a digit or an @ inside: numbers, ids, times and addresses. */
function normalize(message: string): string {
  return message.replace(/[\w@.+-]+/gu, (word, at: number) =>
    /\d|.@/u.test(word) && !isStatusCode(message, word, at) ? "#" : word,
  );
}

/** The frames of V8 and the JVM with and without a function, and those of Python, Ruby and Go. */
const framePatterns = [
  /^\s+at (?:async )?(?<name>[^(]+?) ?\((?<file>.+?):(?<line>\d+)(?::\d+)?\)/u,
  /^\s+at (?:async )?(?<file>[^(].*?):(?<line>\d+):\d+$/u,
  /^[\s|]+File "(?<file>.+)", line (?<line>\d+), in (?<name>.+)$/u,
  /^\s*(?:from )?(?<file>\S+\.rb):(?<line>\d+):in [`'](?<name>.+)'/u,
  /^\t(?<file>\S+\.go):(?<line>\d+)/u,
];

const libraryFile =
  /^node:|^<|[\\/](?:node_modules|site-packages|dist-packages|gems|lib[\\/]python[\d.]+|pkg[\\/]mod)[\\/]|\/src\/runtime\/.*\.go$/u;
const libraryFunction = /^(?:java|javax|jdk|sun|kotlin)\./u;

/** Returns the innermost application frame, or else the innermost frame. */
function locationOf(stack: string): string {
  const frames = stack.split(/\r?\n/u).flatMap((text): Record<string, string>[] => {
    if (text.length > frameChars) return [];
    const frame = framePatterns.map((pattern) => pattern.exec(text)?.groups).find(Boolean);
    return frame ? [frame] : [];
  });
  // Python prints the innermost frame last.
  if (stack.includes('  File "')) frames.reverse();
  const own = frames.find(
    ({ file = "", name = "" }) => !libraryFile.test(file) && !libraryFunction.test(name),
  );
  const { name, file, line } = own ?? frames[0] ?? {};
  if (file === undefined) return "";
  const place = `${file.replace(/^file:\/\//u, "")}:${line}`;
  return name === undefined ? place : `${name} (${place})`;
}
