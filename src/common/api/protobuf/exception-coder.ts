/** The `Exception` message of results and nacks. */

import { ByteWriter } from "../../base/bytes.ts";
import {
  boundException,
  type ExceptionCause,
  exceptionBounds,
  exceptionTexts,
  type TaskException,
} from "../../base/task/exception.ts";
import { putBytesField, putTextField, sizedTag, type WireReader } from "./wire.ts";

const textsByTag = new Map(exceptionTexts.map((name, i) => [sizedTag(i + 1), name]));
const causeTag = sizedTag(4);

/** Writes an Exception field within `exceptionBounds`, unless it is absent or empty. */
export function putExceptionField(
  writer: ByteWriter,
  field: number,
  given: TaskException | undefined,
): void {
  const exception = given && boundException(given);
  if (!exception) return;
  const inner = writeTexts(exception);
  for (const cause of exception.causes ?? []) {
    inner.varint(causeTag);
    inner.sized(writeTexts(cause).finish());
  }
  putBytesField(writer, field, inner.finish());
}

function writeTexts(error: ExceptionCause): ByteWriter {
  const writer = new ByteWriter(64 + (error.stack?.length ?? 0));
  for (const [i, name] of exceptionTexts.entries()) putTextField(writer, i + 1, error[name] ?? "");
  return writer;
}

/** Reads a length-prefixed Exception, and skips the causes that are not kept. @throws DecodeError */
export function readExceptionField(reader: WireReader): TaskException {
  const causes: ExceptionCause[] = [];
  const error = readTexts(reader, (tag) => {
    if (tag !== causeTag || causes.length === exceptionBounds.causes) reader.skip(tag);
    else causes.push(readTexts(reader, (other) => reader.skip(other)));
  });
  return { ...error, causes };
}

function readTexts(reader: WireReader, readOther: (tag: number) => void): ExceptionCause {
  const texts: Partial<Record<keyof ExceptionCause, string>> = {};
  reader.message((tag) => {
    const name = textsByTag.get(tag);
    if (name) texts[name] = reader.text();
    else readOther(tag);
  });
  return texts;
}
