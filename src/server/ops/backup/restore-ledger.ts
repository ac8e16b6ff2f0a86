/**
 * The cluster's own record of the tasks that have been restored from diverged replicas: one value each, in a
 * single-shard queue of their tenant. Several nodes may have set aside the same task, and the cluster
 * forgets the task itself some time after it has finished.
 *
 * It also records how far the replica got from which a shard's part of a queue has been restored. A replica
 * that lags behind it has nothing to add, and does not know which of its tasks have finished since.
 */
import { randomUUID } from "node:crypto";
import type { TimerHandle, Timers } from "../../../common/base/effects.ts";
import {
  formatExtent,
  type LastWrite,
  parseExtents,
} from "../../../engine/storage/divergence-file.ts";
import { ConfigError } from "../../config/config.ts";
import type { DivergedDirectory } from "./diverged-directory.ts";

const ledgerQueue = "quorumq.restored";
/** The value that keeps the commands of two nodes from restoring a task at the same time. */
const lockKey = "lock";
/** How long a command that was killed blocks the others. */
const lockSeconds = 120;
const lockRenewMs = 30_000;
const lockPollMs = 100;

interface LedgerTask {
  readonly id: string;
  readonly createdAtMs: number;
}

/** Resolves with null if the token has no right to the request. @throws ConfigError */
type Post = <Body>(path: string, body: string) => Promise<Body | null>;

/** A key may give a later task the same id. */
const keyOf = ({ id, createdAtMs }: LedgerTask) => `${id} ${createdAtMs}`;

/** Returns whether a text names a replica that has more of a lost history than the one with `own`. */
export function namesLaterReplica(text: string, history: string, own: LastWrite): boolean {
  return parseExtents(history, text).some(
    ({ term, index }) => (term - own.term || index - own.index) > 0,
  );
}

export class RestoreLedger {
  private readonly directory: DivergedDirectory;
  private readonly post: Post;
  private readonly timers: Timers;
  private readonly owner = randomUUID();
  private isDeclared = false;
  private renewal: TimerHandle | null = null;
  /** The tasks that have reached the server under the current lock. */
  private readonly arrived: LedgerTask[] = [];

  constructor(directory: DivergedDirectory, post: Post, timers: Timers) {
    this.directory = directory;
    this.post = post;
    this.timers = timers;
  }

  /**
   * Marks the tasks in the directory that have been restored from any other, calls `restore`, and
   * records those that it has passed to `add`.
   * @param afterMs - only later tasks are restored, so the cluster needs no record of the others
   * @throws ConfigError
   */
  async guard(
    tasks: readonly LedgerTask[],
    afterMs: number,
    restore: () => Promise<void>,
  ): Promise<void> {
    if (tasks.length === 0) return;
    const { directory } = this;
    await this.lock();
    try {
      const { values } = await this.call<{ values: unknown[] }>("read", { keys: tasks.map(keyOf) });
      const known = tasks.filter(({ id }, i) => values[i] && !directory.isRestored(id));
      directory.markRestored(known.map(({ id }) => id));
      await restore();
    } catch (error) {
      // The first error names the cause.
      await Promise.allSettled([this.recordAndUnlock(afterMs)]);
      throw error;
    }
    await this.recordAndUnlock(afterMs);
  }

  add(task: LedgerTask): void {
    this.arrived.push(task);
  }

  /** Returns whether the queue has been restored from a replica that got further. */
  async isSuperseded(queue: string, history: string, own: LastWrite): Promise<boolean> {
    await this.declare();
    type Values = { values: readonly ({ value: string } | null)[] };
    const { values } = await this.call<Values>("read", { keys: [`${history} ${queue}`] });
    return namesLaterReplica(values[0]?.value ?? "", history, own);
  }

  async recordQueue(queue: string, history: string, own: LastWrite): Promise<void> {
    const put = { op: "put", key: `${history} ${queue}`, value: formatExtent(history, own) };
    await this.transact([{ operations: [put] }]);
  }

  private async declare(): Promise<void> {
    if (!this.isDeclared) await this.call("declare", {});
    this.isDeclared = true;
  }

  private async lock(): Promise<void> {
    await this.declare();
    const put = { op: "put", key: lockKey, value: this.owner, ttlSeconds: lockSeconds };
    const take = { conditions: [{ key: lockKey, revision: 0 }], operations: [put] };
    // This also succeeds if an attempt whose response was lost has taken the lock.
    const renew = () => this.transact([this.ifOwner(put)]);
    while (!(await this.transact([take])) && !(await renew()))
      await new Promise<void>((resolve) => this.timers.after(lockPollMs, resolve));
    const renewLater = () => {
      this.renewal = this.timers.after(lockRenewMs, () => {
        renewLater();
        // The requests of the restore itself report an outage.
        void Promise.allSettled([renew()]);
      });
    };
    renewLater();
  }

  private async recordAndUnlock(afterMs: number): Promise<void> {
    this.renewal?.cancel();
    const arrived = this.arrived.splice(0);
    const puts = arrived
      .filter(({ createdAtMs }) => createdAtMs > afterMs)
      .map((task) => ({ op: "put", key: keyOf(task), value: "1" }));
    const unlock = this.ifOwner({ op: "delete", key: lockKey });
    await this.transact(puts.length > 0 ? [{ operations: puts }, unlock] : [unlock]);
    // Only now, because a later run skips what the directory has marked, and would never record it.
    this.directory.markRestored(arrived.map(({ id }) => id));
  }

  private ifOwner(operation: object): object {
    return { conditions: [{ key: lockKey, value: this.owner }], operations: [operation] };
  }

  /** Resolves with false if a condition is not met. */
  private async transact(transactions: readonly object[]): Promise<boolean> {
    type Results = { results: readonly { code?: string; error?: string; condition?: number }[] };
    const { results } = await this.call<Results>("transactions", { transactions });
    const failed = results.find(({ code }) => code !== undefined);
    if (!failed || failed.condition !== undefined) return !failed;
    throw new ConfigError([
      `--to: cannot record the restored tasks in the queue ${ledgerQueue}: ${failed.error}; repeat the command before you restore another directory`,
    ]);
  }

  private async call<Body>(action: string, body: object): Promise<Body> {
    const path = `/v1/queues/${ledgerQueue}/${action}`;
    const response = await this.post<Body>(path, JSON.stringify(body));
    if (response !== null) return response;
    throw new ConfigError([
      `--to: QUORUMQ_TOKEN must also allow the queue ${ledgerQueue}, whose values keep a task from being restored twice`,
    ]);
  }
}
