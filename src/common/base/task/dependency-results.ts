/**
 * The results of a claimed task's dependencies in its workflow. They travel as an internal item of
 * the task's metadata (metadata.ts), and each edge converts them to its own format.
 */
import { ByteReader, ByteWriter, DecodeError } from "../bytes.ts";
import { type TaskState, taskStates } from "./state.ts";

export interface DependencyResult {
  /** The task's name in its workflow. */
  readonly name: string;
  readonly taskId: string;
  readonly state: TaskState;
  /** Null if the task has no result or `isLeftOut` is set. */
  readonly result: Buffer | null;
  readonly error: string;
  /**
   * Whether the result is missing: it was purged if `error` is PURGED, and otherwise it was omitted
   * because of its size and must be fetched by task id.
   */
  readonly isLeftOut: boolean;
}

export function encodeDependencyResults(results: readonly DependencyResult[]): Buffer {
  const out = new ByteWriter(256);
  for (const { name, taskId, state, result, error, isLeftOut } of results) {
    out.latin1(name);
    out.latin1(taskId);
    out.u8(taskStates.indexOf(state));
    out.u8((isLeftOut ? 1 : 0) | (result ? 2 : 0));
    if (result) out.sized(result);
    out.utf8(error);
  }
  return out.finish();
}

/** @throws DecodeError */
export function decodeDependencyResults(bytes: Buffer): DependencyResult[] {
  const input = new ByteReader(bytes);
  const results: DependencyResult[] = [];
  while (input.left > 0) {
    const [name, taskId, state, flags] = [
      input.latin1(),
      input.latin1(),
      taskStates[input.u8()],
      input.u8(),
    ];
    if (!state) throw new DecodeError("unknown state in a dependency result");
    const result = flags & 2 ? input.sized() : null;
    results.push({
      name,
      taskId,
      state,
      result,
      error: input.utf8(),
      isLeftOut: (flags & 1) !== 0,
    });
  }
  return results;
}
