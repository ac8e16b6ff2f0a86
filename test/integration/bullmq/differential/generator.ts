/**
 * Draws the arguments of operations. Every duration is a whole number of hours, so nothing becomes due
 * or expires by itself, and the order of due times does not depend on how fast it runs.
 */
import type { JobSchedulerTemplateOptions, JobsOptions, RepeatOptions } from "bullmq";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { withoutLateDebounce, withoutOverwriting, withoutRevival } from "./known-differences.ts";
import {
  hourMs,
  type JobArguments,
  type JobReference,
  looseId,
  type State,
  states,
} from "./subject.ts";

/** An episode uses a random subset of these, so that those which it has meet often. */
const features = [
  "priorities",
  "delays",
  "customIds",
  "retries",
  "removal",
  "deduplication",
  "schedulers",
  "limits",
  "pauses",
  "cleaning",
  "updates",
  "longPauses",
  "looseTypes",
  "dueJobs",
] as const;
/** The options of a `Worker` and the windows of its rate limit do not apply to native workers. */
export type Feature = (typeof features)[number] | "nativeWorkers" | "workerOptions" | "rateLimits";

const customIds = ["a", "b", "c", "042", "x:y:z", "é ü/%20", "42", "a:b"];
const values = [
  { b: 1, a: [2, { c: null }] },
  { text: 'é\n"\u{1F600}' },
  {},
  [],
  "text",
  "",
  1.5,
  0,
  true,
  false,
  null,
];

export class Generator {
  /** Earlier than every operation of the episode. */
  readonly startMs = Date.now() - 1000;
  readonly features: ReadonlySet<Feature>;
  private readonly random;
  private jobs = 0;
  private tokens = 0;

  constructor(seed: number) {
    this.random = createSeededRandom(seed);
    const chosen = new Set<Feature>(features.filter(() => this.chance(0.6)));
    chosen.add(this.chance(0.35) ? "nativeWorkers" : "workerOptions");
    if (chosen.has("limits") && chosen.has("workerOptions")) chosen.add("rateLimits");
    this.features = chosen;
  }

  below(limit: number): number {
    return Math.floor(this.random.unit() * limit);
  }

  chance(probability: number): boolean {
    return this.random.unit() < probability;
  }

  pick<const Choices extends readonly unknown[]>(...choices: Choices): Choices[number] {
    return choices[this.below(choices.length)];
  }

  /** Returns the fields with this probability if the episode has the feature, to be spread. */
  maybe<const T>(feature: Feature | null, probability: number, fields: T): T | undefined {
    const isEnabled = feature === null || this.features.has(feature);
    return isEnabled && this.chance(probability) ? fields : undefined;
  }

  /** Sometimes returns a number as a string, as applications do with settings and query strings. */
  loose(value: number): number {
    return this.maybe("looseTypes", 0.4, `${value}` as unknown as number) ?? value;
  }

  /** Sometimes returns a number in place of a string, such as the id of a row. */
  looseText(value: string): string {
    return this.maybe("looseTypes", 0.4, Number(looseId) as unknown as string) ?? value;
  }

  value(): unknown {
    return this.pick(...values);
  }

  token(): string {
    return `token-${++this.tokens}`;
  }

  delay(): number {
    return this.pick(10, 10, 20, 30) * hourMs;
  }

  priority(): number {
    return this.pick(0, 1, 1, 2, 7, 1000, 2_097_151);
  }

  deduplicationId(): string {
    return this.looseText(this.pick("d1", "d1", "d 2", looseId));
  }

  schedulerId(): string {
    return this.looseText(this.pick("s1", "s1", "s2", "s:3", looseId));
  }

  /** Returns a range of a list, as `start` and `end`. */
  range(): [number, number] {
    return this.chance(0.3) ? [0, -1] : [this.pick(0, 0, 1, 3, -2), this.pick(0, 1, 4, -1, -2)];
  }

  looseRange(): [number, number] {
    const [start, end] = this.range();
    return [this.loose(start), this.loose(end)];
  }

  /** Returns a job that is usually in one of these states, and otherwise any recent job. */
  reference(...likely: readonly State[]): JobReference {
    if (this.chance(0.2)) return `j${this.jobs - this.below(Math.min(this.jobs, 12))}`;
    return [this.pick(...(likely.length > 0 ? likely : states)), this.below(6)];
  }

  job(): JobArguments {
    const opts: JobsOptions = {
      ...this.templateOptions(),
      ...this.maybe("customIds", 0.4, { jobId: this.pick(...customIds) }),
      ...this.maybe("delays", 0.35, { delay: this.pick(0, this.delay(), this.delay()) }),
      ...this.maybe("cleaning", 0.3, { timestamp: this.loose(this.startMs - 2 * hourMs) }),
      ...this.maybe("deduplication", 0.5, { deduplication: withoutRevival(this.deduplication()) }),
      ...this.maybe("priorities", 0.02, { priority: 2_097_152 }),
      ...this.maybe(null, 0.02, { sizeLimit: 10 }),
    };
    const data = this.chance(0.05) ? undefined : this.value();
    const name = this.looseText(this.pick("mail", "résumé", ""));
    return withoutLateDebounce(withoutOverwriting({ label: `j${++this.jobs}`, name, data, opts }));
  }

  templateOptions(): JobSchedulerTemplateOptions {
    const backoff = this.pick(
      this.delay(),
      { type: "fixed", delay: this.loose(this.delay()) },
      { type: "exponential", delay: 10 * hourMs },
    );
    return {
      ...this.maybe("priorities", 0.5, { priority: this.priority() }),
      ...this.maybe("priorities", 0.2, { lifo: true }),
      ...this.maybe("retries", 0.7, { attempts: this.loose(this.pick(1, 2, 3, 4)) }),
      ...this.maybe("retries", 0.4, { backoff }),
      ...this.maybe("retries", 0.2, { stackTraceLimit: this.pick(0, 1) }),
      ...this.maybe("removal", 0.4, { removeOnComplete: this.removal() }),
      ...this.maybe("removal", 0.4, { removeOnFail: this.removal() }),
      ...this.maybe("updates", 0.3, { keepLogs: this.loose(this.pick(1, 2)) }),
    };
  }

  /** Iterations of a pattern lie far beyond all other times, whatever the time of day. */
  repeatOptions(): Omit<RepeatOptions, "key"> {
    const schedule = this.pick(
      { every: this.delay() },
      { every: this.delay(), startDate: this.startMs + this.delay() },
      { pattern: "0 3 * * *", startDate: this.startMs + 10_000 * hourMs },
      { pattern: "0 0 * * 1", tz: "Asia/Tokyo", startDate: this.startMs + 10_000 * hourMs },
    );
    return {
      ...schedule,
      ...this.maybe(null, 0.3, { limit: this.loose(this.pick(1, 2, 3)) }),
      ...this.maybe(null, 0.2, { endDate: this.startMs + 20_000 * hourMs }),
    };
  }

  private removal() {
    const count = this.below(4);
    const age = this.loose(36_000);
    return this.pick(true, false, this.loose(count), { count }, { age }, { age, count });
  }

  private deduplication() {
    return {
      id: this.deduplicationId(),
      ...this.maybe(null, 0.4, { ttl: this.delay() }),
      ...this.maybe(null, 0.3, { extend: true }),
      ...this.maybe(null, 0.3, { replace: true }),
      ...this.maybe(null, 0.2, { keepLastIfActive: true }),
    };
  }
}
