/** The error that a handler threw, as workers report it and the server stores it for an attempt. */

/** One error of a chain. An empty string is the same as an absent field. */
export interface ExceptionCause {
  /** The error's class, such as `TypeError`. */
  readonly type?: string;
  readonly message?: string;
  /** The stack trace or traceback, as the worker's runtime formats it. */
  readonly stack?: string;
}

/** The error of a failed attempt. Texts beyond `exceptionBounds` are truncated. */
export interface TaskException extends ExceptionCause {
  /** The errors that led to this one, outermost first. */
  readonly causes?: readonly ExceptionCause[];
}

/** The UTF-8 bytes that are kept of each text, and the number of causes. */
export const exceptionBounds = {
  error: { type: 256, message: 2048, stack: 8192 },
  cause: { type: 256, message: 1024, stack: 3072 },
  causes: 5,
  /** The different exceptions of one task. Beyond this size, the oldest are dropped. */
  taskBytes: 65_536,
} as const;

/** The texts of an error, in the order in which they are stored and numbered on the wire. */
export const exceptionTexts = ["type", "message", "stack"] as const;

const omission = "\n[truncated]\n";
const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** Returns the exception within `exceptionBounds` and without empty fields; null if none is left. */
export function boundException(exception: TaskException): TaskException | null {
  const error = boundTexts(exception, exceptionBounds.error);
  const causes = (exception.causes ?? [])
    .slice(0, exceptionBounds.causes)
    .map((cause) => boundTexts(cause, exceptionBounds.cause));
  if (causes.length > 0) return { ...error, causes };
  return Object.keys(error).length > 0 ? error : null;
}

function boundTexts(
  error: ExceptionCause,
  bytesMax: Readonly<Record<keyof ExceptionCause, number>>,
): ExceptionCause {
  const kept: Partial<Record<keyof ExceptionCause, string>> = {};
  for (const name of exceptionTexts) {
    const text = error[name];
    if (text) kept[name] = truncateMiddle(text, bytesMax[name]);
  }
  return kept;
}

/** Keeps both ends, because the innermost frame is first in JavaScript and last in Python. */
function truncateMiddle(text: string, bytesMax: number): string {
  if (3 * text.length <= bytesMax) return text;
  const ends = text.length > 2 * bytesMax ? text.slice(0, bytesMax) + text.slice(-bytesMax) : text;
  const bytes = encoder.encode(ends);
  if (bytes.length <= bytesMax) return text;
  const half = Math.floor((bytesMax - omission.length) / 2);
  const isContinuation = (at: number) => ((bytes[at] as number) & 0xc0) === 0x80;
  let [headEnd, tailStart] = [half, bytes.length - half];
  while (isContinuation(headEnd)) headEnd--;
  while (isContinuation(tailStart)) tailStart++;
  const [head, tail] = [bytes.subarray(0, headEnd), bytes.subarray(tailStart)];
  return decoder.decode(head) + omission + decoder.decode(tail);
}
