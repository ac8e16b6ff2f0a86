/**
 * The format of a task's exceptions. They share one row of its history (task-history.ts), so that
 * attempts that fail in the same way store their exception once.
 *
 *   row: for each exception, least recently thrown first: its number varint, the exception sized
 *   exception: for the error and then each cause: type, message and stack as sized UTF-8
 */
import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import {
  type ExceptionCause,
  exceptionBounds,
  exceptionTexts,
  type TaskException,
} from "../../../common/base/task/exception.ts";

/** Encodes an exception that is within `exceptionBounds`. */
export function encodeException(exception: TaskException): Buffer {
  const out = new ByteWriter(256 + (exception.stack?.length ?? 0));
  for (const error of [exception, ...(exception.causes ?? [])]) {
    for (const name of exceptionTexts) out.utf8(error[name] ?? "");
  }
  return out.finish();
}

/** @throws DecodeError */
export function decodeException(bytes: Buffer): TaskException {
  const input = new ByteReader(bytes);
  const chain: ExceptionCause[] = [];
  while (input.left > 0) {
    const texts = exceptionTexts.map((name) => [name, input.utf8()]);
    chain.push(Object.fromEntries(texts.filter(([, text]) => text !== "")));
  }
  const [error = {}, ...causes] = chain;
  return causes.length > 0 ? { ...error, causes } : error;
}

/** Returns the encoded exceptions of a row by their numbers, in order. @throws DecodeError */
export function readExceptions(row: Uint8Array | null | undefined): Map<number, Buffer> {
  const exceptions = new Map<number, Buffer>();
  if (!row) return exceptions;
  const input = new ByteReader(asBuffer(row));
  while (input.left > 0) exceptions.set(input.varint(), input.sized());
  return exceptions;
}

/**
 * Adds an exception to a row, and drops the oldest ones if it gets too large.
 * @param numberMin - the lowest number for a new exception
 * @returns the exception's number, and the new row; null if it is unchanged
 */
export function addException(
  row: Uint8Array | undefined,
  exception: Buffer,
  numberMin: number,
): { readonly number: number; readonly row: Buffer | null } {
  const before = [...readExceptions(row)];
  const at = before.findIndex(([, known]) => known.equals(exception));
  const number = before[at]?.[0] ?? Math.max(numberMin, ...before.map(([used]) => used + 1));
  if (at >= 0 && at === before.length - 1) return { number, row: null };
  const kept = [...before.filter((_, i) => i !== at), [number, exception] as const];
  let bytes = kept.reduce((sum, [, one]) => sum + one.length, 0);
  while (kept.length > constants.attemptsKept || bytes > exceptionBounds.taskBytes) {
    bytes -= kept.shift()?.[1].length ?? 0;
  }
  const out = new ByteWriter(bytes + 12 * kept.length);
  for (const [keptNumber, one] of kept) {
    out.varint(keptNumber);
    out.sized(one);
  }
  return { number, row: out.finish() };
}
