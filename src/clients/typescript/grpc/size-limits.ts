/** The size limits of the node that a stream is connected to. Nodes of a cluster can differ. */
import type { WireCluster } from "../../../common/api/protobuf/events.ts";
import { constants, KiB, messageBytesFor } from "../../../common/base/constants/index.ts";
import { QuorumQError } from "../errors.ts";

export interface SizeLimits {
  /** The largest payload or result. */
  readonly payloadBytes: number;
  /** The largest message. A larger one would end the stream, again after every reconnect. */
  readonly messageBytes: number;
}

/** The limits of a node that reports none. It rejects individually what exceeds its own setting. */
export const assumedSizeLimits: SizeLimits = {
  payloadBytes: constants.grpcMessageBytes - 8 * KiB,
  messageBytes: constants.grpcMessageBytes,
};

export function sizeLimitsOf({ maxPayloadBytes: payloadBytes }: WireCluster): SizeLimits {
  return payloadBytes
    ? { payloadBytes, messageBytes: messageBytesFor(payloadBytes) }
    : assumedSizeLimits;
}

export function sizeError(
  field: "payload" | "result_json",
  bytes: number,
  bytesMax: number,
): QuorumQError {
  const text = `${field}: ${bytes} bytes, over ${bytesMax} bytes (limits.payloadBytes)`;
  return new QuorumQError("payload_too_large", text);
}
