/** `quorumq backup`: backs up a running node or cluster. */

import { Readable, Transform } from "node:stream";
import { pipeline } from "node:stream/promises";
import { constants, createGzip } from "node:zlib";
import { fetchNode } from "../../clients/typescript/http/direct-fetch.ts";
import { parseResponse } from "../../clients/typescript/http/json-source.ts";
import { errorOfBody } from "../../clients/typescript/http/request.ts";
import { missingShardsHeader, missingShardsText } from "../../common/base/missing-shards.ts";
import { systemErrorOf } from "../../common/base/system-errors.ts";
import {
  type BackupDestination,
  backupDestination,
  incompleteMark,
} from "../backup-destinations.ts";
import { tokenText } from "../connection.ts";
import { CliError, cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount, parseSeconds } from "../flags.ts";
import type { CliSession } from "../session.ts";

export interface BackupFlags {
  readonly keep?: string;
  readonly every?: string;
  readonly local?: boolean;
}

interface Backup {
  /** Path or URL; "-" is standard output. */
  readonly file: string;
  readonly bytes: number;
  readonly seconds: number;
  /** Present if the backup is incomplete. */
  readonly missingShards?: readonly number[];
}

interface Download {
  readonly archive: Readable;
  readonly missingShards: readonly number[];
  readonly abort: AbortController;
}

/** How long an election may take. */
const electionMs = 2_000;
/** Minimum time without data after which a download has failed. */
const stallMs = 30_000;
const keepMax = 10_000;
const everyRange = { min: 60, max: 31_536_000 };
const backupName = /^quorumq-\d{8}T\d{6}Z(?:\.INCOMPLETE)?\.tar\.gz$/u;

export async function runBackup(
  session: CliSession,
  args: readonly string[],
  flags: BackupFlags,
): Promise<number> {
  const [to = ""] = args;
  const destination = backupDestination(to, session, process.env);
  const { keep, every } = flags;
  if (!destination.isFolder && (keep !== undefined || every !== undefined)) {
    throw usageError("--keep and --every need a folder for the backups");
  }
  const kept = keep === undefined ? null : parseCount("--keep", keep, { min: 1, max: keepMax });
  const take = async () => {
    const backup = await backUp(session, destination, flags.local === true);
    if (kept !== null) await removeOlder(destination, kept);
    print(session, backup);
    return backup.missingShards ? cliExitCodes.incomplete : cliExitCodes.ok;
  };
  if (every === undefined) return take();
  return repeat(session, parseSeconds("--every", every, everyRange) * 1000, take);
}

/** Takes backups until a signal arrives. A failure is printed and does not stop the loop. */
async function repeat(
  session: CliSession,
  everyMs: number,
  take: () => Promise<unknown>,
): Promise<number> {
  const end = new AbortController();
  session.terminal.onSignal(() => end.abort());
  while (!end.signal.aborted) {
    const from = session.effects.clock.monotonicMs();
    try {
      await take();
    } catch (error) {
      session.output.failure(error);
    }
    const tookMs = session.effects.clock.monotonicMs() - from;
    await session.sleep(Math.max(0, everyMs - tookMs), end.signal);
  }
  return cliExitCodes.ok;
}

async function backUp(
  session: CliSession,
  destination: BackupDestination,
  isLocal: boolean,
): Promise<Backup> {
  const from = session.effects.clock.monotonicMs();
  const query = `?allowIncomplete=true${isLocal ? "&scope=node" : ""}`;
  const { archive, missingShards } = await openMostComplete(session, query);
  const isComplete = missingShards.length === 0;
  const name = nameOf(new Date(session.effects.clock.wallMs()), isComplete);
  let bytes = 0;
  const count = new Transform({
    transform(chunk: Buffer, _, done) {
      bytes += chunk.length;
      done(null, chunk);
    },
  });
  // The fastest level is enough: higher ones gain little on the store's files.
  const gzip = createGzip({ level: constants.Z_BEST_SPEED });
  try {
    const saved = destination.save(name, count).catch((error: unknown) => {
      count.destroy();
      throw error;
    });
    const ends = await Promise.allSettled([saved, pipeline(archive, gzip, count)]);
    // The error from saving comes first, because it explains why the stream was closed.
    for (const end of ends) if (end.status === "rejected") throw end.reason;
  } catch (error) {
    const isOfThisMachine = (systemErrorOf(error)?.kind ?? "network") !== "network";
    if (error instanceof CliError || isOfThisMachine) throw error;
    const text = `the backup was interrupted: ${(error as Error).message}`;
    throw new CliError(cliExitCodes.unavailable, "unavailable", text);
  }
  const seconds = (session.effects.clock.monotonicMs() - from) / 1000;
  return {
    file: destination.pathOf(name),
    bytes,
    seconds: Math.round(seconds * 10) / 10,
    ...(!isComplete && { missingShards }),
  };
}

/** Asks again for shards that are missing, because they may only be electing a leader. */
async function openMostComplete(session: CliSession, query: string): Promise<Download> {
  const first = await open(session, query);
  if (first.missingShards.length === 0) return first;
  first.abort.abort();
  await session.sleep(electionMs);
  return open(session, query);
}

/** Opens the archive stream of the first address that provides one. */
async function open(session: CliSession, query: string): Promise<Download> {
  const { url: urls, token: source } = await session.connection();
  const tls = await session.loadTls();
  const token = await tokenText(source);
  const headers = token === "" ? {} : { authorization: `Bearer ${token}` };
  let failure: unknown = null;
  for (const base of urls.split(",").map((text) => text.trim().replace(/\/+$/u, ""))) {
    if (!URL.canParse(base)) throw usageError(`--url: ${base} is not a URL`);
    const abort = new AbortController();
    try {
      const given = { headers, signal: abort.signal };
      const url = new URL(`${base}/v1/admin/backup${query}`);
      const response = await session.withinTimeout(
        fetchNode(url, { ...given, tls, timers: session.effects.timers }),
      );
      if (response.status === 200 && response.body !== null) {
        const archive = Readable.from(chunksOf(session, response.body, abort), {
          objectMode: false,
        });
        const missingShards =
          response.headers.get(missingShardsHeader)?.split(",").map(Number) ?? [];
        return { archive, missingShards, abort };
      }
      failure = errorOfBody(
        response.status,
        parseResponse(await session.withinTimeout(response.text())),
      );
    } catch (error) {
      // An open connection would keep the process from exiting.
      abort.abort();
      failure = error instanceof TypeError ? unreachable(base, error) : error;
    }
  }
  throw failure;
}

/** Yields the chunks of a response. @throws QuorumQError timeout if the server stops sending */
async function* chunksOf(
  session: CliSession,
  body: ReadableStream<Uint8Array>,
  abort: AbortController,
): AsyncGenerator<Uint8Array> {
  const reader = body.getReader();
  try {
    for (;;) {
      const read = await session.withinTimeout(reader.read(), Math.max(session.timeoutMs, stallMs));
      if (read.done) return;
      yield read.value;
    }
  } finally {
    abort.abort();
  }
}

/** Reports the cause of a fetch error, whose own message is generic. */
function unreachable(base: string, { message, cause }: TypeError): CliError {
  const reason = cause instanceof Error && cause.message !== "" ? cause.message : message;
  return new CliError(cliExitCodes.unavailable, "unavailable", `${base}: ${reason}`);
}

function nameOf(time: Date, isComplete: boolean): string {
  const text = time.toISOString().replace(/[-:]|\.\d+/gu, "");
  return `quorumq-${text}${isComplete ? "" : incompleteMark}.tar.gz`;
}

/**
 * Keeps the newest complete backups, and as many incomplete ones, which thus never displace a complete
 * one. An incomplete backup that is older than all of those is of no use.
 */
async function removeOlder(destination: BackupDestination, kept: number): Promise<void> {
  const names = (await destination.names()).filter((name) => backupName.test(name));
  const complete = names.filter((name) => !name.includes(incompleteMark)).sort();
  const incomplete = names.filter((name) => name.includes(incompleteMark)).sort();
  const oldestKept = complete.at(-kept) ?? "";
  const outdated = incomplete.filter(
    (name, i) => name < oldestKept || i < incomplete.length - kept,
  );
  for (const name of [...complete.slice(0, -kept), ...outdated]) await destination.remove(name);
}

function print(session: CliSession, backup: Backup): void {
  const { file, bytes, seconds, missingShards } = backup;
  if (missingShards) {
    session.terminal.note(
      `quorumq: the backup is INCOMPLETE: ${missingShardsText(missingShards)}; keep the last complete one`,
    );
  }
  if (file === "-") return;
  session.output.print(backup, () => [
    `${file}: ${(bytes / 1024 ** 2).toFixed(1)} MiB in ${seconds} s`,
  ]);
}
