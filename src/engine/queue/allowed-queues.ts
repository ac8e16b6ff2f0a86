/**
 * Confines a command to the queues of the token that sent it. The edge checks the queues of a stored
 * object before it submits a change, but the object may be replaced or extended before the command
 * is applied. The command therefore carries the token's queues
 * (server/router/shard-client.ts), and checks the object that it actually finds.
 */
import { field, listOf, optional } from "../../common/base/codec.ts";
import type { CommandType, Kinded } from "./module.ts";
import type { State } from "./state/state.ts";

export interface WithAllowedQueues {
  /** Absent if the token allows all queues. */
  readonly allowed?: readonly string[];
}

const allowedCodec = optional(listOf(field.latin1));

/** Returns the command type with the optional list of allowed queues at the end of its body. */
export function withAllowedCodec<C extends Kinded, R extends Kinded>(
  type: CommandType<C, R>,
): CommandType<C & WithAllowedQueues, R> {
  return {
    ...(type as CommandType<C & WithAllowedQueues, R>),
    encode(out, command) {
      type.encode(out, command);
      allowedCodec.write(out, command.allowed);
    },
    decode(input) {
      const command = type.decode(input);
      const allowed = allowedCodec.read(input);
      return allowed ? { ...command, allowed } : command;
    },
  };
}

/**
 * Like `withAllowedCodec`, and applies the command only if all queues of its object are allowed.
 * @param queuesOf - the queues of the object that the command would change; none if it is absent
 * @param notFound - the result if one of them is not allowed
 */
export function confinedToQueues<C extends Kinded, R extends Kinded>(
  type: CommandType<C, R>,
  queuesOf: (state: State, command: NoInfer<C>) => readonly string[],
  notFound: NoInfer<R>,
): CommandType<C & WithAllowedQueues, R> {
  return {
    ...withAllowedCodec(type),
    apply(state, command, at) {
      const allowed = command.allowed && new Set(command.allowed);
      const isHidden = allowed && !queuesOf(state, command).every((queue) => allowed.has(queue));
      return isHidden ? notFound : type.apply(state, command, at);
    },
  };
}
