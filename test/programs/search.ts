/** Runs trials, and reduces one that differs from the reference. */
import { inspect } from "node:util";
import { checkHistory } from "./check.ts";
import { DurableRun } from "./durable.ts";
import { generateTrial, type Trial } from "./generator.ts";
import { Difference, describeEvent } from "./history.ts";

export interface Failure {
  readonly trial: Trial;
  readonly difference: Difference;
}

export async function runTrial(trial: Trial, run = new DurableRun(trial)): Promise<Failure | null> {
  try {
    await checkHistory(await run.run());
    return null;
  } catch (error) {
    const crash = () => new Difference("the trial has failed", `${(error as Error).stack}`);
    return { trial, difference: error instanceof Difference ? error : crash() };
  }
}

export const runSeed = (seed: number) => runTrial(generateTrial(seed));

const optional = new Set(
  "catch finally only rethrows hook retries sends fails needsService backoffMs error".split(" "),
);

type Json = Readonly<Record<string, unknown>>;

/** Yields copies of a part of a trial, each with one thing less. */
function* simplifications(value: unknown): Generator<unknown> {
  if (typeof value !== "object" || value === null) return;
  if (Array.isArray(value)) {
    const mayBeEmpty = value.some((one) => "at" in one);
    if (value.length > 1 || mayBeEmpty) for (const i of value.keys()) yield value.toSpliced(i, 1);
    for (const [i, item] of value.entries())
      for (const one of simplifications(item)) yield value.with(i, one);
    return;
  }
  const node = value as Json;
  const { kind, nodes, body, program } = node;
  if (kind && Array.isArray(nodes)) yield* nodes;
  if (kind && body) yield body;
  if (program) yield { kind: "run", id: node["id"] };
  for (const [name, member] of Object.entries(node)) {
    const { [name]: _, ...rest } = node;
    if (optional.has(name) || (name === "ms" && (kind === "run" || kind === "child"))) yield rest;
    if (["times", "shards", "workers"].includes(name) && member !== 1) yield { ...node, [name]: 1 };
    if (name === "latencyMs" && member !== 0) yield { ...node, [name]: 0 };
    for (const one of simplifications(member)) yield { ...node, [name]: one };
  }
}

/** A smaller program reaches the point of a fault sooner. */
function* withEarlierFaults(trial: Trial): Generator<Trial> {
  const first = Math.min(...trial.faults.map(({ at }) => at));
  yield trial;
  if (trial.faults.length === 0) return;
  for (const by of [1, 2, 3, 4, 6, 9].filter((one) => one < first))
    yield { ...trial, faults: trial.faults.map((fault) => ({ ...fault, at: fault.at - by })) };
}

/** The number of trials after which a reduction ends. */
const shrinkTrials = 400;

export async function shrink(failure: Failure): Promise<Failure> {
  let best = failure;
  let left = shrinkTrials;
  const reproduce = async (candidate: Trial) => {
    for (const trial of withEarlierFaults(candidate)) {
      const found = left-- > 0 ? await runTrial(trial) : null;
      if (found?.difference.rule === failure.difference.rule) return found;
    }
    return null;
  };
  for (let skipped = 0, isSmaller = false; left > 0;) {
    const candidate = [...simplifications(best.trial)][skipped] as Trial | undefined;
    if (candidate === undefined && !isSmaller) break;
    const found = candidate && (await reproduce(candidate));
    if (candidate === undefined) [skipped, isSmaller] = [0, false];
    else if (found) [best, isSmaller] = [found, true];
    else skipped++;
  }
  return best;
}

/** @param showsRequests - whether the workers' requests are listed among the events */
export async function describeFailure({ trial, difference }: Failure, showsRequests = false) {
  const lines: string[] = [];
  let shown = 0;
  const flush = () => {
    lines.push(...run.events.slice(shown).map(describeEvent));
    shown = run.events.length;
  };
  const run = new DurableRun(trial, (line) => {
    flush();
    if (showsRequests || line.includes("FAULT")) lines.push(line);
  });
  await runTrial(trial, run);
  flush();
  const polls = new Set<string>();
  const isRepeat = (line: string) =>
    line.includes("op:load") && polls.size === polls.add(line.replace(/^ *\d+/u, "")).size;
  return [
    difference.message,
    inspect(trial, { depth: null, breakLength: 140, compact: 8 }),
    ...lines.filter((line) => !isRepeat(line)).slice(0, 100),
    `repeat with: npm run test:programs -- --seed ${trial.seed}`,
  ].join("\n");
}
