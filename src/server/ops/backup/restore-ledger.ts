/**
 * The cluster's own record of the tasks that have been restored from diverged replicas: one value each, in a
 * single-shard queue of their tenant. Several nodes may have set aside the same task, and the cluster
 * forgets the task itself some time after it has finished.
 */
import type { Timers } from "../../../common/base/effects.ts";
import { ConfigError } from "../../config/config.ts";
import type { DivergedDirectory } from "./diverged-directory.ts";

const ledgerQueue = "quorumq.restored";
/** The value that keeps the commands of two nodes from restoring a task at the same time. */
const lockKey = "lock";
/** How long a command that was killed blocks the others. A page takes far less. */
const lockSeconds = 120;
const lockPollMs = 100;

interface LedgerTask {
  readonly id: string;
  readonly createdAtMs: number;
}

/** Resolves with null if the token has no right to the request. @throws ConfigError */
type Post = <Body>(path: string, body: string) => Promise<Body | null>;

/** A key may give a later task the same id. */
const keyOf = ({ id, createdAtMs }: LedgerTask) => `${id} ${createdAtMs}`;

export class RestoreLedger {
  private readonly directory: DivergedDirectory;
  private readonly post: Post;
  private readonly timers: Timers;
  private isDeclared = false;

  constructor(directory: DivergedDirectory, post: Post, timers: Timers) {
    this.directory = directory;
    this.post = post;
    this.timers = timers;
  }

  /**
   * Marks the tasks in the directory that have been restored from any other, calls `restore`, and
   * records those that the directory has marked by then. @throws ConfigError
   */
  async guard(tasks: readonly LedgerTask[], restore: () => Promise<void>): Promise<void> {
    if (tasks.length === 0) return;
    const { directory } = this;
    await this.lock();
    try {
      const { values } = await this.call<{ values: unknown[] }>("read", { keys: tasks.map(keyOf) });
      const known = tasks.filter(({ id }, i) => values[i] && !directory.isRestored(id));
      directory.markRestored(known.map(({ id }) => id));
      await restore();
    } finally {
      const restored = tasks.filter(({ id }) => directory.isRestored(id));
      const puts = restored.map((task) => ({ op: "put", key: keyOf(task), value: "1" }));
      const unlock = { operations: [{ op: "delete", key: lockKey }] };
      await this.transact(puts.length > 0 ? [{ operations: puts }, unlock] : [unlock]);
    }
  }

  private async lock(): Promise<void> {
    if (!this.isDeclared) await this.call("declare", {});
    this.isDeclared = true;
    const conditions = [{ key: lockKey, revision: 0 }];
    const operations = [{ op: "put", key: lockKey, value: "1", ttlSeconds: lockSeconds }];
    while (!(await this.transact([{ conditions, operations }])))
      await new Promise<void>((resolve) => this.timers.after(lockPollMs, resolve));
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
