/** Hands out a queue's numeric job ids, which it reserves from the queue's counter. */
import { constants } from "../../base/constants/index.ts";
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

  /** Returns a reserved id, if any. An old one would be far behind those of other producers. */
  take(): string | undefined {
    if (this.next > this.last) return undefined;
    const ageMs = this.connection.http.clock.monotonicMs() - this.reservedMs;
    return ageMs < constants.bullmqReservedIdsMs ? `${this.next++}` : undefined;
  }

  skip(): void {
    if (this.next > this.last) this.skipped++;
    else this.next++;
  }

  /** Replaces the reserved ids by at least `count` new ones. */
  async reserve(count: number): Promise<void> {
    const { clock } = this.connection.http;
    const isQuick = clock.monotonicMs() - this.reservedMs < constants.bullmqReservedIdsMs;
    this.streak = isQuick ? this.streak + 1 : 0;
    const factor = 2 ** Math.max(this.streak - quickReservations, 0);
    const size = Math.max(count, Math.min(count * factor, constants.bullmqReservedIds));
    const by = this.skipped + size;
    this.forget();
    const { outputs } = await this.connection.run({ op: "increment", key: valueKeys.id, by });
    this.last = outputs?.[0]?.count ?? 0;
    this.next = this.last - size + 1;
    this.reservedMs = clock.monotonicMs();
  }

  /** Drops the reserved ids, because the counter has restarted. */
  forget(): void {
    [this.next, this.last, this.skipped] = [1, 0, 0];
  }
}
