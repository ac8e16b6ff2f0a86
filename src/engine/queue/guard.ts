/**
 * A guard lets a feature veto or defer the retry of its tasks. `retryTasks` (transition.ts)
 * consults it, so it applies to every command that reruns tasks. A module provides one as
 * `QueueModule.guard`.
 */
import type { Prefetch } from "./prefetch.ts";
import type { TaskBlock, TaskPlace } from "./state/block.ts";

/** Reads a shard's applied state synchronously, without loading anything into it. */
export interface StoreReader {
  block(key: string): TaskBlock | null;
  row(key: string): Uint8Array | null;
}

/** Tasks of one block. */
export interface TaskGroup {
  readonly block: TaskBlock;
  readonly offsets: readonly number[];
}

/** Returns whether a task must stay as it is. */
export type Veto = (block: TaskBlock, offset: number) => boolean;

/** The rules that the retry of a single task may lift. */
export interface RetryOverrides {
  /** Whether to disregard `dependentOf`. */
  readonly isForced?: boolean;
  /** Whether the stored work of a completed task may take effect a second time. */
  readonly repeats?: boolean;
  /** Whether the task waits, even if no guard `defers` it. */
  readonly isDeferred?: boolean;
}

/** `S` is `State`, which cannot be imported here because it holds the guards. */
export interface RetryGuard<S> {
  /** Whether its verdict on a task depends on which others are retried. Such guards are asked last. */
  readonly isJoint?: true;
  /** Returns what `veto` needs in memory for these tasks; see `CommandType.prefetch`. */
  prefetch(state: S, groups: readonly TaskGroup[]): Prefetch[] | null;
  /**
   * Evaluates the tasks of a command together, because rerunning one may allow another to run.
   * @param groups - without the tasks that earlier guards have rejected
   */
  veto(state: S, groups: readonly TaskGroup[], overrides?: RetryOverrides): Veto;
  /**
   * Like `veto`, but reads the store and changes nothing, so that the leader need not find quota for
   * tasks that will be rejected. If it is absent, all tasks need quota.
   */
  predict?(state: S, store: StoreReader, groups: readonly TaskGroup[]): Veto;
  /** Returns the task that holds the key which a rejected task needs, if that is so. */
  holderOf?(state: S, task: TaskPlace): TaskPlace | null;
  /** Returns a task that still needs the result which a retry would discard, if there is one. */
  dependentOf?(state: S, task: TaskPlace): TaskPlace | null;
  /** Returns whether a task that is about to be retried then waits (`waitsForOwner`) until the feature resumes it. */
  defers(state: S, task: TaskPlace): boolean;
}
