/** gRPC message framing on an HTTP/2 stream (gRPC over HTTP/2, "Length-Prefixed-Message"). */

/** Size of the prefix of each message: a u8 flag (1 = compressed) and a u32 length. */
export const messagePrefixBytes = 5;

/** Frames uncompressed messages into one buffer, so that a single write sends them all. */
export function joinMessages(messages: readonly Buffer[]): Buffer {
  let bytes = 0;
  for (const message of messages) bytes += messagePrefixBytes + message.length;
  const out = Buffer.allocUnsafe(bytes);
  let at = 0;
  for (const message of messages) {
    out[at] = 0;
    at = out.writeUInt32BE(message.length, at + 1);
    out.set(message, at);
    at += message.length;
  }
  return out;
}

/** A message of this size costs more to copy than to write as a separate chunk. */
const uncopiedBytesMin = 16 * 1024;

/** The writable side of an HTTP/2 stream. */
export interface MessageSink {
  write(bytes: Buffer, done?: (error?: Error | null) => void): unknown;
  cork(): void;
  uncork(): void;
}

/** Frames uncompressed messages and sends them with one write. They must not be modified afterwards. */
export function writeMessages(
  sink: MessageSink,
  messages: readonly Buffer[],
  done?: (error?: Error | null) => void,
): void {
  if (messages.every(({ length }) => length < uncopiedBytesMin)) {
    sink.write(joinMessages(messages), done);
    return;
  }
  sink.cork();
  for (const [i, message] of messages.entries()) {
    const prefix = Buffer.allocUnsafe(messagePrefixBytes);
    prefix[0] = 0;
    prefix.writeUInt32BE(message.length, 1);
    sink.write(prefix);
    sink.write(message, i === messages.length - 1 ? done : undefined);
  }
  sink.uncork();
}

/**
 * Decodes a received message.
 * @returns null if the message is compressed or `read` throws: grpc-js must handle such a message
 */
export function tryReadMessage<Event>(
  framed: Buffer,
  read: (message: Buffer) => Event,
): Event | null {
  if (framed[0] !== 0) return null;
  try {
    return read(framed.subarray(messagePrefixBytes));
  } catch {
    // grpc-js will decode the message again and fail the call with the error.
    return null;
  }
}
