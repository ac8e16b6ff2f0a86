/** Runs random sequences, and reduces one that shows a difference to a minimal one. */
import { Generator } from "./generator.ts";
import { features as allFeatures } from "./model/features.ts";
import { Difference } from "./model/model.ts";
import type { Sequence, Step } from "./steps.ts";
import { Trial } from "./trial.ts";

/** Long enough for rules to meet, and short enough that the tasks remain few. */
export const sequenceSteps = 125;

interface Failure {
  readonly sequence: Sequence;
  readonly difference: Difference;
}

/** An assertion or any other exception in the product is a difference too. */
function toDifference(error: unknown): Difference {
  if (error instanceof Difference) return error;
  const { message, stack = message } = error as Error;
  return new Difference(message.replace(/\d+/g, "N"), stack);
}

/** Runs the sequence of a seed. Odd seeds have one shard, and even seeds four. */
export async function runSeed(seed: number, features = allFeatures): Promise<Failure | null> {
  const setup = { seed, shards: seed % 2 === 1 ? 1 : 4, features };
  const steps: Step[] = [];
  try {
    const trial = await Trial.start(setup);
    const generator = new Generator(seed, trial.model);
    while (steps.length < sequenceSteps) {
      const step = generator.next();
      steps.push(step);
      await trial.run(step);
    }
    await trial.finish();
    return null;
  } catch (error) {
    return { sequence: { ...setup, steps }, difference: toDifference(error) };
  }
}

/** Runs given steps. The failure has only the steps up to the difference. */
export async function replay(
  sequence: Sequence,
  log: string[] | null = null,
): Promise<Failure | null> {
  let count = 0;
  try {
    const trial = await Trial.start(sequence, log);
    for (const step of sequence.steps) {
      count++;
      await trial.run(step);
    }
    await trial.finish();
    return null;
  } catch (error) {
    const steps = sequence.steps.slice(0, count);
    return { sequence: { ...sequence, steps }, difference: toDifference(error) };
  }
}

/** The fields without which a request is malformed, or means something else. */
const requiredFields =
  /^(queue|payload|name|leaseToken|taskId|state|error|action|op|outcome|id|names|task|fromStep|durationSeconds|until|signalNumber)$/;

/** Returns the values that lack one field or list item of `value`, at any depth. */
function simplerValues(value: unknown): unknown[] {
  if (typeof value !== "object" || value === null) return [];
  if (Array.isArray(value)) {
    return value.flatMap((item, i) => [
      ...(value.length > 1 ? [value.toSpliced(i, 1)] : []),
      ...simplerValues(item).map((simpler) => value.with(i, simpler)),
    ]);
  }
  return Object.entries(value).flatMap(([name, field]) => {
    const { [name]: _, ...rest } = value as Record<string, unknown>;
    const changed = simplerValues(field).map((simpler) => ({ ...value, [name]: simpler }));
    return requiredFields.test(name) ? changed : [rest, ...changed];
  });
}

function simplerSteps(step: Step): Step[] {
  if (step.kind !== "request") return [];
  return simplerValues(step.body).map((body) => ({ ...step, body: body as object }));
}

/** Removes shards, steps and fields for as long as the same rule is violated. */
export async function shrink(failure: Failure): Promise<Failure> {
  let best = failure;
  const keepIfFailing = async (change: Partial<Sequence>) => {
    const found = await replay({ ...best.sequence, ...change });
    if (found?.difference.rule !== failure.difference.rule) return false;
    best = found;
    return true;
  };
  const steps = () => best.sequence.steps;
  for (let before: Failure | null = null; before !== best;) {
    before = best;
    if (best.sequence.shards > 1) await keepIfFailing({ shards: 1 });
    for (let size = steps().length >> 1; size >= 1; size >>= 1) {
      for (let at = steps().length - 1 - size; at >= 0; at -= size) {
        if (at < steps().length) await keepIfFailing({ steps: steps().toSpliced(at, size) });
      }
    }
    for (let at = 0; at < steps().length; at++) {
      for (let i = 0; at < steps().length;) {
        const simpler = simplerSteps(steps()[at] as Step)[i];
        if (!simpler) break;
        if (!(await keepIfFailing({ steps: steps().with(at, simpler) }))) i++;
      }
    }
  }
  return best;
}

/** Returns the difference, the steps that lead to it, and the command that repeats it. */
export async function describeFailure({ sequence, difference }: Failure): Promise<string> {
  const { seed, shards } = sequence;
  const log: string[] = [];
  await replay(sequence, log);
  const heading = `seed ${seed}, ${shards === 1 ? "1 shard" : `${shards} shards`}`;
  const command = `npm run test:spec -- --seed ${seed}`;
  return [`${difference.message} (${heading})`, ...log, `repeat with: ${command}`].join("\n");
}
