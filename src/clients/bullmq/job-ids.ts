/** Hands out a queue's numeric job ids, which it reserves from the queue's counter. */
import { constants } from "../../common/base/constants/index.ts";
import type { Connection } from "./connection.ts";
import { valueKeys } from "./job-codec.ts";

/** The reservations in quick succession after which ids are reserved ahead. */
const quickReservations = 16;

export class JobIds {
  private readonly connection: Connection;
  /** The reserved ids are `next` to `last`. */
  private next = 1;
  private last = 0;
  private reservedMs = Number.NEGATIVE_INFINITY;
  private streak = 0;
  /** In Redis, a job with a custom id also uses up a number. These are not yet counted. */
  private skipped = 0;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  /** Whether the reserved ids are recent. Old ones may be far behind those of other producers. */
  get isFresh(): boolean {
    const ageMs = this.connection.http.clock.monotonicMs() - this.reservedMs;
    return ageMs < constants.bullmqReservedIdsMs;
  }

  /** Returns a reserved id, if any. */
  take(): string | undefined {
    return this.next > this.last ? undefined : `${this.next++}`;
  }

  skip(): void {
    if (this.next > this.last) this.skipped++;
    else this.next++;
  }

  /** Replaces the reserved ids by at least `count` new ones. */
  async reserve(count: number): Promise<void> {
    const { clock } = this.connection.http;
    this.streak = this.isFresh ? this.streak + 1 : 0;
    const factor = 2 ** Math.max(this.streak - quickReservations, 0);
    const size = Math.max(count, Math.min(count * factor, constants.bullmqReservedIds));
    const by = this.skipped + size;
    this.releaseUnused();
    const { outputs } = await this.connection.run({ op: "increment", key: valueKeys.id, by });
    this.last = outputs?.[0]?.count ?? 0;
    this.next = this.last - size + 1;
    this.reservedMs = clock.monotonicMs();
  }

  /** Returns the unused ids if no later ones were reserved, so that one producer leaves no gaps. */
  releaseUnused(): void {
    const { next, last } = this;
    this.forget();
    if (next > last) return;
    const key = valueKeys.id;
    const conditions = [{ key, value: `${last}` }];
    const operations = [{ op: "put", key, value: `${next - 1}` } as const];
    this.connection.session.transact({ conditions, operations }).catch(() => undefined);
  }

  /** Drops the reserved ids, because the counter has restarted. */
  forget(): void {
    [this.next, this.last, this.skipped] = [1, 0, 0];
  }
}
