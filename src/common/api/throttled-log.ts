/**
 * A rate-limited log for events that clients can cause, such as rejected or slow requests and
 * streams. Entries carry the request's ID, never its content. So that a misbehaving client cannot
 * fill the disk, events beyond a number of lines per second are only counted by code, and the
 * counts are logged at the end of the second. The first event of each code is always logged, so a
 * flood of one code hides no other.
 */

import { constants } from "../base/constants/index.ts";
import type { Effects, LogFields } from "../base/effects.ts";

export type ThrottledLogDeps = Pick<Effects, "logger" | "clock" | "timers">;

const windowMs = 1_000;

export class ThrottledLog {
  private readonly deps: ThrottledLogDeps;
  private readonly summaryMessage: string;
  private windowEndMs = 0;
  private lines = 0;
  /** The codes that were logged in the current second. */
  private readonly seen = new Set<string>();
  /** Number of suppressed events, by code. */
  private readonly suppressed = new Map<string, number>();

  /** @param summaryMessage - the message of the line that reports the suppressed events */
  constructor(deps: ThrottledLogDeps, summaryMessage: string) {
    this.deps = deps;
    this.summaryMessage = summaryMessage;
  }

  write(text: string, fields: LogFields): void {
    const now = this.deps.clock.monotonicMs();
    if (now >= this.windowEndMs) {
      this.windowEndMs = now + windowMs;
      this.lines = 0;
      this.seen.clear();
    }
    // Error codes and gRPC statuses are a closed set, which limits the size of the maps.
    const code = String(fields["code"] ?? fields["status"] ?? "");
    if (this.lines < constants.logLinesPerSecond || !this.seen.has(code)) {
      this.lines++;
      this.seen.add(code);
      this.deps.logger.info(text, fields);
      return;
    }
    if (this.suppressed.size === 0) {
      this.deps.timers.after(this.windowEndMs - now, () => this.logSummary());
    }
    this.suppressed.set(code, (this.suppressed.get(code) ?? 0) + 1);
  }

  private logSummary(): void {
    const counts = [...this.suppressed].sort(([, a], [, b]) => b - a);
    const count = counts.reduce((sum, [, n]) => sum + n, 0);
    const codes = counts.map(([code, n]) => `${code} ${n}`).join(", ");
    this.suppressed.clear();
    this.deps.logger.info(this.summaryMessage, {
      count,
      ...(codes.startsWith(" ") ? {} : { codes }),
    });
  }
}

/** The throttled logs of an HTTP or gRPC server. */
export interface EdgeLogs {
  readonly rejections: ThrottledLog;
  readonly slow: ThrottledLog;
}

export function createEdgeLogs(deps: ThrottledLogDeps): EdgeLogs {
  return {
    rejections: new ThrottledLog(deps, "more requests were rejected"),
    slow: new ThrottledLog(deps, "more requests were slow"),
  };
}
