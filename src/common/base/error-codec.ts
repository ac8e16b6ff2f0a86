/** The binary form of an error that one node reports to another. */
import { type Codec, field, optional, recordOf } from "./codec.ts";
import { codeOfNumber, errorCodes, type LeaderHint, QueueError } from "./errors.ts";

const fields = recordOf({
  number: field.u8,
  message: field.utf8,
  retryAfterSeconds: optional(field.varint),
  field: optional(field.utf8),
  leader: optional<LeaderHint>(
    recordOf({
      shard: field.varint,
      term: field.varint,
      leaderId: field.utf8,
      leaderHttp: field.utf8,
      leaderGrpc: field.utf8,
    }),
  ),
});

export const errorCodec: Codec<QueueError> = {
  write(out, error) {
    const { code, message, retryAfterSeconds, leader } = error;
    const { number } = errorCodes[code];
    fields.write(out, { number, message, retryAfterSeconds, field: error.field, leader });
  },
  read(input) {
    const { number, message, retryAfterSeconds, leader, ...rest } = fields.read(input);
    return new QueueError(codeOfNumber(number) ?? "internal", message, {
      ...(leader && { leader }),
      ...(rest.field !== undefined && { field: rest.field }),
      ...(retryAfterSeconds ? { retryAfterSeconds } : {}),
    });
  },
};
