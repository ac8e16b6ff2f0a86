/** Runs the same steps on two backends, compares their outcomes, and shortens a failing episode. */
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";
import type { WorkerOptions } from "bullmq";
import { Generator } from "./generator.ts";
import { drawStep, inspection, obliteration, type Step } from "./operations.ts";
import { type Backend, hourMs, nativeWorkerId, Subject } from "./subject.ts";

export const stepsPerEpisode = 100;
const stepsPerInspection = 25;
const shrinkingMs = 60_000;

export interface Backends {
  readonly expected: Backend;
  readonly actual: Backend;
}

interface Episode {
  readonly worker: Partial<WorkerOptions>;
  readonly steps: readonly Step[];
}

export interface Failure {
  /** The episode up to the step whose outcomes differ. */
  readonly episode: Episode;
  readonly difference: string;
}

function drawEpisode(seed: number): Episode {
  const generator = new Generator(seed);
  const options = {
    ...generator.maybe(null, 0.5, { name: "worker 1" }),
    ...generator.maybe(null, 0.2, { metrics: { maxDataPoints: 10 } }),
    ...generator.maybe("rateLimits", 0.4, { limiter: { max: 4, duration: 10 * hourMs } }),
    ...generator.maybe("removal", 0.2, { removeOnComplete: { count: 2 } }),
    ...generator.maybe("removal", 0.2, { removeOnFail: { count: 1 } }),
  };
  const worker = generator.features.has("workerOptions") ? options : { name: nativeWorkerId };
  const steps: Step[] = [];
  for (let i = 1; i <= stepsPerEpisode; i++) {
    steps.push(drawStep(generator));
    if (i % stepsPerInspection === 0) steps.push(inspection);
  }
  return { worker, steps: [...steps, obliteration] };
}

const show = (value: unknown) => inspect(value, { depth: 4, breakLength: Infinity });
const isRecord = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null;
/** A time in ms since 1970 within a text, such as the id of a scheduler's job. */
const embeddedTime = /(\d{13})/;

/**
 * Describes the first difference between two outcomes, or returns null. The two sides read the clock
 * at different moments, so times and long durations may differ by `toleranceMs`.
 */
function differenceOf(a: unknown, b: unknown, toleranceMs: number, path: string): string | null {
  const isClose = (x: number, y: number) => x > hourMs && Math.abs(x - y) <= toleranceMs;
  if (Object.is(a, b) || (typeof a === "number" && typeof b === "number" && isClose(a, b)))
    return null;
  if (typeof a === "string" && typeof b === "string") {
    const [left, right] = [a.split(embeddedTime), b.split(embeddedTime)];
    const matches = (part: string, i: number) =>
      part === right[i] || (i % 2 === 1 && isClose(Number(part), Number(right[i])));
    if (left.length === right.length && left.every(matches)) return null;
  }
  if (isRecord(a) && isRecord(b) && Array.isArray(a) === Array.isArray(b)) {
    for (const key of new Set([...Object.keys(a), ...Object.keys(b)])) {
      const difference = differenceOf(a[key], b[key], toleranceMs, `${path}.${key}`);
      if (difference === null) continue;
      const isEvent = path.endsWith("events");
      return isEvent ? report(`${path}.${key}`, a[key], b[key]) : difference;
    }
    return null;
  }
  return report(path, a, b);
}

function report(path: string, expected: unknown, actual: unknown): string {
  return `${path}\n  Redis:   ${show(expected)}\n  QuorumQ: ${show(actual)}`;
}

let queues = 0;

async function runEpisode(backends: Backends, episode: Episode): Promise<Failure | null> {
  const name = `queue-${++queues}`;
  const subjects = [backends.expected, backends.actual].map(
    (backend) => new Subject(name, backend, episode.worker),
  );
  try {
    await Promise.all(subjects.map((subject) => subject.start()));
    const startMs = Date.now();
    for (const [i, step] of episode.steps.entries()) {
      const [expected, actual] = await Promise.all(
        subjects.map(async (one) => one.describe(await step.run(one).catch((error) => error))),
      );
      const endMs = Date.now();
      const difference = differenceOf(expected, actual, endMs - startMs + 1000, "outcome");
      if (difference !== null)
        return { episode: { ...episode, steps: episode.steps.slice(0, i + 1) }, difference };
      // Redis orders jobs that finish in the same millisecond by their ids.
      while (Date.now() <= endMs + 1) await setTimeout(1);
    }
    return null;
  } finally {
    await Promise.all(subjects.map((subject) => subject.close()));
  }
}

/** Removes ever shorter runs of steps, as long as the outcomes still differ somewhere. */
async function shrink(backends: Backends, first: Failure): Promise<Failure> {
  const deadline = performance.now() + shrinkingMs;
  let failure = first;
  for (let size = 32; size >= 1; size /= 2) {
    for (let end = failure.episode.steps.length - 1; end > 0; end -= size) {
      if (performance.now() > deadline) return failure;
      const { worker, steps } = failure.episode;
      if (end >= steps.length) continue;
      const kept = [...steps.slice(0, Math.max(0, end - size)), ...steps.slice(end)];
      failure = (await runEpisode(backends, { worker, steps: kept })) ?? failure;
    }
  }
  return failure;
}

/** Runs the episode of a seed. @returns null if both backends behave alike */
export function checkSeed(backends: Backends, seed: number): Promise<Failure | null> {
  return runEpisode(backends, drawEpisode(seed));
}

/** Returns a short sequence of steps that shows the failure, and the first difference after it. */
export async function describeFailure(backends: Backends, failure: Failure): Promise<string> {
  const { episode, difference } = await shrink(backends, failure);
  const steps = episode.steps.map(({ text }) => `  ${text}`);
  return [`With the worker options ${show(episode.worker)}:`, ...steps, difference].join("\n");
}
