/** `quorumq unique`: creates a task unless one with the same unique key exists. */
import { constants } from "../../base/constants/index.ts";
import type { UniqueOptions } from "../../client/deprecated/http-types.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseChoice, parseQueue, parseSeconds } from "../flags.ts";
import { jsonBytes } from "../inputs.ts";
import type { CliSession } from "../session.ts";

export interface UniqueFlags {
  readonly for?: string;
  readonly within?: string;
  readonly onRepeat?: string;
  readonly delay?: string;
  readonly latest?: string;
}

export async function runUnique(
  session: CliSession,
  [queue = "", uniqueKey = "", payload = "{}"]: readonly string[],
  flags: UniqueFlags,
): Promise<number> {
  const seconds = (name: string, given: string | undefined) =>
    given === undefined
      ? undefined
      : parseSeconds(name, given, { min: 0.001, max: constants.delaySecondsMax });
  const given = {
    uniqueFor:
      flags.for === undefined ? undefined : parseChoice("--for", flags.for, ["waiting", "unended"]),
    onRepeat:
      flags.onRepeat === undefined
        ? undefined
        : parseChoice("--on-repeat", flags.onRepeat, ["first", "replace", "postpone", "refuse"]),
    uniqueSeconds: seconds("--within", flags.within),
    delaySeconds: seconds("--delay", flags.delay),
    latestSeconds: seconds("--latest", flags.latest),
  };
  const set = Object.entries(given).filter(([, value]) => value !== undefined);
  const options = { uniqueKey, ...Object.fromEntries(set) } as UniqueOptions;
  const bytes = jsonBytes(Buffer.from(payload), "payload");
  const http = await session.http();
  const task = await http.createUnique(parseQueue(queue), bytes, options);
  session.output.print(task, () => [`${task.outcome} ${task.id}`]);
  return cliExitCodes.ok;
}
