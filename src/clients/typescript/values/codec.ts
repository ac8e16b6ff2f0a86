/** The hook through which a client's values pass on their way to and from the server. */
import { describeThrown } from "../error-text.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { isUint8Array, utf8Bytes } from "../host.ts";
import { jsonOfBytes } from "../http/encode.ts";
import { EncodedPayload, invalidValue, valueJson } from "./encoding.ts";

/** `step` is the result of a step or the state of a loop, and `output` the text of a chunk. */
export type ValueKind = "payload" | "result" | "step" | "signal" | "output";

export interface EncodeContext {
  readonly kind: ValueKind;
  /** The queue of the task to which the value belongs. */
  readonly queue: string;
  /** Whether equal values must yield equal texts, as in a declared schedule, whose hash is its version. */
  readonly isDeterministic: boolean;
}

export interface DecodeContext {
  readonly kind: ValueKind;
  /** Undefined if the response does not name it, as for the result of another task. */
  readonly queue: string | undefined;
}

/** Transforms the JSON of payloads, results, step results, signals and output. Both methods return JSON. */
export interface ValueCodec {
  encode(json: string, context: EncodeContext): string;
  /** Must return a value that it has not encoded as it is. An error fails the attempt, but not the task. */
  decode(json: string, context: DecodeContext): string;
}

/** What `aesGcmCodec` stores in place of a value. */
interface Envelope {
  readonly $type: "encrypted";
  readonly key: string;
  readonly data: string;
}

export function isEnvelope(data: unknown): data is Envelope {
  const given = data as Partial<Envelope> | null | undefined;
  return (
    given?.$type === "encrypted" && typeof given.key === "string" && typeof given.data === "string"
  );
}

/** The code is none that would fail a task for good. */
export function missingKeyError({ key }: Envelope): QuorumQError {
  const text = `a value is encrypted with the key ${key.slice(0, 8)}, which the client's codec does not have`;
  return new QuorumQError("internal", text);
}

/**
 * Returns a value as the codec stores it, in a form that every request accepts.
 * @throws QuorumQError invalid_argument
 */
export function encodeStored(
  codec: ValueCodec,
  value: unknown,
  kind: ValueKind,
  queue: string,
  isDeterministic = false,
): EncodedPayload {
  const path = kind === "signal" ? "payload" : kind;
  const json = isUint8Array(value) ? jsonOfBytes(value) : valueJson(value, path);
  if (json === null)
    throw invalidValue(path, "with a codec, bytes must be JSON; put them in an object");
  try {
    const encoded = codec.encode(json, { kind, queue, isDeterministic });
    // The text becomes a part of a request, and must not add fields to it.
    JSON.parse(encoded);
    return new EncodedPayload(encoded, []);
  } catch (cause) {
    // The parser's message would quote the text.
    const reason = cause instanceof SyntaxError ? "must return JSON" : describeThrown(cause, 0);
    throw invalidArgument(`codec.encode: ${reason}`);
  }
}

/**
 * Returns stored data as it was before the codec.
 * @throws QuorumQError internal if it cannot be decoded, or is still encrypted
 */
export function decodeStored(
  codec: ValueCodec | undefined,
  stored: { readonly data: unknown; readonly json?: string | undefined },
  context: DecodeContext,
): typeof stored {
  const decoded =
    codec === undefined
      ? stored
      : applyCodec(codec, stored.json ?? JSON.stringify(stored.data), context);
  if (isEnvelope(decoded.data)) throw missingKeyError(decoded.data);
  return decoded;
}

function applyCodec(codec: ValueCodec, stored: string, context: DecodeContext) {
  try {
    const json = codec.decode(stored, context);
    return { data: JSON.parse(json) as unknown, json };
  } catch (cause) {
    const reason = cause instanceof SyntaxError ? "must return JSON" : describeThrown(cause, 0);
    throw new QuorumQError("internal", `codec.decode: ${reason}`);
  }
}

const dollarSign = 0x24;

/** Like `decodeStored`, for bytes. Without a codec it looks only at those that start like an envelope. */
export function decodeBytes(
  codec: ValueCodec | undefined,
  bytes: Buffer,
  kind: ValueKind,
  queue: string | undefined,
): Buffer {
  if (codec === undefined && bytes[2] !== dollarSign) return bytes;
  const json = jsonOfBytes(bytes);
  if (json === null) return bytes;
  const decoded =
    decodeStored(codec, { data: JSON.parse(json), json }, { kind, queue }).json ?? json;
  return decoded === json ? bytes : (utf8Bytes(decoded) as Buffer);
}
