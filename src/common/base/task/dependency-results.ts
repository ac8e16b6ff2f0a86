/**
 * The results of a claimed task's dependencies in its workflow. They travel as an internal item of
 * the task's metadata (metadata.ts), and each edge converts them to its own format.
 */
import { ByteReader } from "../bytes.ts";
import { encodeWith, enumOf, field, listOf, nullable, recordOf } from "../codec.ts";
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

const resultsCodec = listOf(
  recordOf<DependencyResult>({
    name: field.latin1,
    taskId: field.latin1,
    state: enumOf(taskStates),
    result: nullable(field.sized),
    error: field.utf8,
    isLeftOut: field.bool,
  }),
);

export function encodeDependencyResults(results: readonly DependencyResult[]): Buffer {
  return encodeWith(resultsCodec, results);
}

/** @throws DecodeError */
export function decodeDependencyResults(bytes: Buffer): readonly DependencyResult[] {
  return resultsCodec.read(new ByteReader(bytes));
}
