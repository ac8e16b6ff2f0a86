/** What an import has done with each queue, and its text for a terminal. */

import { constants } from "../../common/base/constants/index.ts";
import { cliExitCodes } from "../exit-codes.ts";
import type { Output } from "../output.ts";
import { printable } from "../terminal.ts";
import {
  approximationOf,
  countEntry,
  type EntryOutcome,
  type ImportItem,
  isShortened,
} from "./convert.ts";
import { isUndecided } from "./retention.ts";
import { type JobCounts, jobCountNames, type NamedJob } from "./source.ts";

export type ImportMode = "dry-run" | "copy" | "move";

/** Counts jobs, and names the first ones. It also names the first undecided one, which keeps a fence. */
export class NamedJobs {
  count = 0;
  readonly jobs: NamedJob[] = [];

  add(job: NamedJob): void {
    const isNamed = ++this.count <= constants.importNamedJobs;
    if (isNamed || (isUndecided(job) && !this.jobs.some(isUndecided))) this.jobs.push(job);
  }
}

export function noJobs(): JobCounts {
  return Object.fromEntries(jobCountNames.map((name) => [name, 0])) as JobCounts;
}

export function totalJobs({ schedulers: _, ...counts }: JobCounts): number {
  return Object.values(counts).reduce((sum, count) => sum + count, 0);
}

/** The outcomes of one run for one queue. */
export class QueueTally {
  readonly imported = noJobs();
  /** Jobs that an earlier run has copied. */
  importedEarlier = 0;
  readonly renamed = new NamedJobs();
  readonly rewritten = new NamedJobs();
  readonly duplicates = new NamedJobs();
  readonly shortened = new NamedJobs();
  /** Jobs with options that native workers cannot follow exactly. */
  readonly approximated = new NamedJobs();
  /** Schedulers that an old producer has removed. */
  readonly removed = new NamedJobs();
  readonly rejected = new NamedJobs();
  /** Whether an unfinished job has a custom id or a deduplication id. */
  hasHeldIds = false;
  /** All entries so far. */
  handled = 0;

  record(item: ImportItem, outcome: EntryOutcome): void {
    const { entry, job, placement, rewrite } = item;
    const { id } = entry;
    const name = entry.fields["name"];
    const unfinished = placement?.finished ? undefined : job;
    this.handled++;
    if (unfinished && !entry.scheduler && outcome.kind !== "rejected")
      this.hasHeldIds ||= "jobId" in unfinished.opts || unfinished.deduplicationId !== undefined;
    if (outcome.kind === "present") this.importedEarlier++;
    else if (outcome.kind !== "created") {
      const list = outcome.kind === "duplicate" ? this.duplicates : this[outcome.kind];
      list.add({ id, name, reason: outcome.reason });
    } else {
      countEntry(this.imported, entry);
      if (outcome.id !== id) this.renamed.add({ id, name, reason: `is now ${outcome.id}` });
      if (rewrite !== undefined) this.rewritten.add({ id, name, reason: rewrite });
      if (isShortened(entry)) this.shortened.add({ id, name, reason: "log or stack traces" });
      const reason = approximationOf(item);
      if (reason) this.approximated.add({ id, name, reason });
    }
  }
}

/** An element of `queues` in the output of `--json`. */
export interface QueueReport
  extends Pick<
    QueueTally,
    | "imported"
    | "importedEarlier"
    | "renamed"
    | "rewritten"
    | "duplicates"
    | "shortened"
    | "approximated"
    | "removed"
  > {
  readonly prefix: string;
  readonly name: string;
  /** The queue in QuorumQ. */
  readonly queue: string;
  /** Of the queue in Redis, such as `paused` and `concurrency`. */
  readonly settings: Readonly<Record<string, string>>;
  /** Jobs that cannot be imported. They are in Redis. */
  readonly left: NamedJobs;
  /** Jobs that could be imported, but were not when the import ended. */
  readonly pending: number;
  /** What else stays in Redis. */
  readonly notImported: readonly string[];
  /** What the operator may have to act on, although no job is left because of it. */
  readonly warnings: readonly string[];
  readonly redis: JobCounts;
  /** Absent in a dry run. */
  readonly quorumq?: JobCounts | undefined;
}

/** A queue that has jobs and was not selected. */
export interface OtherQueue {
  readonly prefix: string;
  readonly name: string;
  /** Present if it is not the database of the URL. */
  readonly database?: number | undefined;
  /** Without the completed ones. */
  readonly jobs: number;
}

/** The output of `--json`. */
export interface ImportReport {
  readonly mode: ImportMode;
  readonly queues: readonly QueueReport[];
  readonly otherQueues: readonly OtherQueue[];
}

/** Jobs of each kind that the text names. `--json` has more. */
const printedJobs = 10;

export function reportLines(output: Output, whole: ImportReport) {
  const { mode, queues: reports, otherQueues } = whole;
  const verb = { "dry-run": "to import", copy: "copied", move: "moved" }[mode];
  const rows = reports.flatMap(({ queue, redis, imported, quorumq }) => {
    const sides = {
      [verb]: imported,
      "in Redis": redis,
      ...(quorumq && { "in QuorumQ": quorumq }),
    };
    return Object.entries(sides).map(([side, counts], i) => [
      i === 0 ? queue : "",
      side,
      ...jobCountNames.map((name) => counts[name]),
    ]);
  });
  const columns = ["QUEUE", "JOBS", ...jobCountNames.map((name) => name.toUpperCase())];
  const notes = reports.flatMap((report) => notesOf(mode, report));
  for (const { prefix, name, database, jobs } of otherQueues) {
    const where = database === undefined ? "" : ` in database ${database}`;
    notes.push(`not selected: ${name} with the prefix ${prefix}${where}, which has ${jobs} jobs`);
  }
  return [output.table(columns, rows), "", ...notes.map(printable), summaryOf(whole)];
}

function notesOf(mode: ImportMode, report: QueueReport): readonly string[] {
  const { queue, settings, importedEarlier, pending, redis, notImported } = report;
  const notes: string[] = [];
  const add = (text: string) => notes.push(`${queue}: ${text}`);
  const list = ({ count, jobs }: NamedJobs, what: string) => {
    if (count > 0) add(`${count} ${what}:`);
    for (const { id, name, reason } of jobs.slice(0, printedJobs)) {
      notes.push(`  ${id}${name ? ` (${name})` : ""}: ${reason}`);
    }
    if (count > printedJobs) notes.push(`  and ${count - printedJobs} more; see --json`);
  };
  const given = Object.entries(settings).map(([name, value]) => `${name}=${value}`);
  if (given.length > 0) add(`settings ${given.join(", ")}`);
  if (importedEarlier > 0) add(`${importedEarlier} imported earlier`);
  list(report.renamed, "with a new id");
  list(report.rewritten, "with a pattern that BullMQ 6 reads differently; change your code too");
  list(report.duplicates, "skipped as duplicates");
  list(report.shortened, "shortened");
  list(report.approximated, "with options that only BullMQ's Worker follows exactly");
  list(report.removed, "job schedulers removed");
  list(report.left, "left in Redis");
  if (redis.active > 0) {
    const advice =
      mode !== "copy" ? "" : "; while workers run on Redis, a copied job can run twice";
    add(`${redis.active} active in Redis${advice}`);
  }
  if (pending > 0) add(`${pending} not imported yet`);
  add(`not imported: ${notImported.join(", ")}`);
  for (const warning of report.warnings) add(`warning: ${warning}`);
  return notes;
}

function summaryOf(whole: ImportReport): string {
  const { mode, queues, otherQueues } = whole;
  const sum = (of: (report: QueueReport) => number) => queues.reduce((n, r) => n + of(r), 0);
  const imported = sum((report) => totalJobs(report.imported));
  const left = otherQueues.reduce(
    (n, { jobs }) => n + jobs,
    sum((report) => report.left.count),
  );
  const approximated = sum((report) => report.approximated.count);
  const rest =
    (approximated > 0 ? `; retried differently by native workers: ${approximated}` : "") +
    (left > 0 ? `; left in Redis: ${left}` : "");
  if (mode === "dry-run") return `Dry run. Jobs to import: ${imported}${rest}.`;
  const advice = {
    [cliExitCodes.ok]: "Once no producer uses Redis, no queue needs it.",
    [cliExitCodes.failed]: "Do not shut down Redis yet.",
    [cliExitCodes.tempFail]: "Run the command again for the rest.",
  }[exitCodeOfImport(whole)];
  return `Jobs imported: ${imported}${rest}. ${advice}`;
}

export function exitCodeOfImport({ mode, queues, otherQueues }: ImportReport) {
  if (mode !== "dry-run" && queues.some(needsAnotherRun)) return cliExitCodes.tempFail;
  const isLeft = otherQueues.length > 0 || queues.some(({ left }) => left.count > 0);
  return isLeft ? cliExitCodes.failed : cliExitCodes.ok;
}

/** An active job may still come back for a retry. */
function needsAnotherRun({ pending, redis }: QueueReport): boolean {
  return pending > 0 || redis.active > 0;
}
