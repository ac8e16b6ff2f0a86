/** Carries over the window of a rate limit that is too long to wait for. The server's limit starts empty. */
import { constants } from "../../common/base/constants/index.ts";
import { type RedisEntry, type RedisStatus, scoresPerMs } from "./source.ts";

export class RateWindow {
  /** The wall time of its end; 0 if there is none. */
  private readonly endsAt: number;
  /** The jobs that may still start in it. */
  private starts: number;

  /** @param isFirst - false if an earlier import may have used up the window */
  constructor({ limiter, meta }: RedisStatus, wallMs: number, isFirst: boolean) {
    // `Queue.rateLimit` sets the counter to this value, with or without a global limit.
    const max = Number(meta["max"] ?? Number.MAX_SAFE_INTEGER);
    this.endsAt = limiter.ttlMs > constants.importWindowMs ? wallMs + limiter.ttlMs : 0;
    this.starts = isFirst || meta["max"] === undefined ? max - Number(limiter.starts) : 0;
  }

  /** Delays the jobs that would start in the window and exceed the limit, until its end. */
  delayExcess(entries: readonly RedisEntry[], wallMs: number): readonly RedisEntry[] {
    if (wallMs >= this.endsAt) return entries;
    const score = Math.ceil(this.endsAt) * scoresPerMs;
    return entries.map((entry) => {
      const { section, scheduler } = entry;
      if (["failed", "completed", "repeat"].includes(section) || scheduler) return entry;
      if (section === "delayed" && Number(entry.score) >= score) return entry;
      return this.starts-- > 0 ? entry : { ...entry, section: "delayed", score: `${score}` };
    });
  }
}
