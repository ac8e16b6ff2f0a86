/** BullMQ's numbers of finished jobs per minute. A counter follows every job, and the series each minute. */
import { type Connection, sliceRange, unchanged } from "./connection.ts";
import { valueKeys } from "./job-codec.ts";

type FinishedState = "completed" | "failed";

interface Series {
  /** When the last point was added, and the counter at that time. */
  readonly prevTS: number;
  readonly prevCount: number;
  /** The most recent minute first. */
  readonly points: readonly number[];
}

const minuteOf = (timestamp: number) => Math.floor(timestamp / 60_000);

export class JobMetrics {
  private readonly connection: Connection;
  /** The minute for which each series is known to be current. */
  private readonly minutes = new Map<FinishedState, number>();

  constructor(connection: Connection) {
    this.connection = connection;
  }

  /** @param count - the counter, including the job that has finished at `timestamp` */
  async record(state: FinishedState, count: number, timestamp: number, maxPoints: number) {
    // A counter of 1 may follow an obliterate, which has deleted the series.
    if (count > 1 && this.minutes.get(state) === minuteOf(timestamp)) return;
    this.minutes.set(state, minuteOf(timestamp));
    const key = valueKeys.finishedSeries(state);
    const value = await this.connection.readValue(key);
    let series: Series = { prevTS: timestamp, prevCount: 0, points: [] };
    if (value !== null) {
      const { prevTS, prevCount, points }: Series = JSON.parse(value.value);
      const minutes = Math.min(minuteOf(timestamp) - minuteOf(prevTS), maxPoints);
      if (minutes <= 0) return;
      const idle = new Array<number>(minutes - 1).fill(0);
      const all = [...idle, count - 1 - prevCount, ...points];
      series = { prevTS: timestamp, prevCount: count - 1, points: all.slice(0, maxPoints) };
    }
    // If the condition fails, another worker has added the point.
    const put = { op: "put", key, value: JSON.stringify(series) } as const;
    await this.connection.attempt({ conditions: [unchanged(key, value)], operations: [put] });
  }
}

export async function readMetrics(
  { session }: Connection,
  state: FinishedState,
  start: number,
  end: number,
): Promise<[string[], string[], number]> {
  const keys = [valueKeys.finishedCount(state), valueKeys.finishedSeries(state)];
  const [count, value] = (await session.read({ keys })).values;
  const series: Partial<Series> = value ? JSON.parse(value.value) : {};
  const { prevTS = 0, prevCount = 0, points = [] } = series;
  const totals = [count?.value ?? "0", `${prevTS}`, `${prevCount}`];
  return [totals, sliceRange(points, start, end).map(String), points.length];
}
