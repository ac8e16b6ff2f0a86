/** Gives the jobs of Bull 4 the form that BullMQ 5 stores. Their hashes are otherwise alike. */
import { createHash } from "node:crypto";
import { taskFields } from "../../common/base/task/fields.ts";

/** The parts of a `RedisEntry` in which Bull differs. */
interface BullEntry {
  readonly fields: Readonly<Record<string, string | undefined>>;
  readonly scheduler?: { readonly id: string };
}

interface BullOptions {
  readonly debounce?: unknown;
  readonly repeat?: { readonly key?: string };
  readonly timeout?: unknown;
}

export function fromBull<Entry extends BullEntry>(entry: Entry): Entry {
  const { fields, scheduler } = entry;
  let options: BullOptions;
  try {
    options = { ...JSON.parse(fields["opts"] ?? "{}") };
  } catch {
    // The conversion reports it.
    return entry;
  }
  const { debounce, ...rest } = options;
  const key = scheduler?.id ?? options.repeat?.key;
  // Bull ignores an offset.
  const repeat = options.repeat && { ...options.repeat, offset: undefined };
  const timeoutSeconds = Math.min(
    Math.ceil(Number(rest.timeout)) / 1000,
    taskFields.timeLimitSeconds.maximum,
  );
  return {
    ...entry,
    fields: {
      ...fields,
      opts: JSON.stringify({ ...rest, de: debounce, repeat }),
      ats: fields["attemptsMade"] ?? "",
      ...(key !== undefined && { rjk: hashOf(key) }),
    },
    taskFields: {
      // Bull runs the jobs with a priority before those without one, and BullMQ after them.
      ...(Number(fields["priority"]) > 0 && { priority: 1 }),
      ...(timeoutSeconds > 0 && { timeLimitSeconds: timeoutSeconds }),
    },
    ...(scheduler && { scheduler: { ...scheduler, id: hashOf(scheduler.id) } }),
  };
}

/** BullMQ 5 names a repeatable job by the hash of such a key. */
export function hashOf(repeatKey: string): string {
  return createHash("md5").update(repeatKey).digest("hex");
}
