/**
 * The definitions that applications have published, one per queue, in shard 0.
 *
 * A *version* is a hash of what a definition declares. Versions are ordered by when they were first
 * published, and workers keep theirs alive by publishing it again. The newest version that is alive is in
 * force. An old worker that restarts therefore changes nothing, and a rollback takes effect when the workers
 * of the newer version are gone.
 */
import { type NamedObject, NamedSet } from "../../../engine/queue/named-objects.ts";
import { type Pool, stringBytes } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { emptyContent, whileUnserved } from "./content.ts";

export const definitionShard = 0;
/** The version of a definition that declares nothing. It is older than all others. */
export const emptyVersion = "";
const versionsMax = 20;
const baselinesMax = 4;

export const publishModes = ["deploy", "start", "renew"] as const;
export type PublishMode = (typeof publishModes)[number];

export interface VersionState {
  readonly version: string;
  /** When a worker last published it, in queue time. 0 if it was deployed and no worker has run it yet. */
  readonly seenMs: number;
  /** Since when workers have published it without an interruption. */
  readonly sinceMs: number;
}

export interface DefinitionState {
  /** Rises whenever the settings, limits and schedules have to change. */
  readonly revision: number;
  /** The version in force, and its `DefinitionContent` as JSON. */
  readonly version: string;
  readonly content: string;
  /** Whether its workers have been gone for so long that its schedules wait for them. */
  readonly isUnserved: boolean;
  /** The earlier contents whose values may still be in effect. Empty once this revision is applied. */
  readonly baselines: readonly string[];
  /** From the newest. */
  readonly versions: readonly VersionState[];
}

export interface Definition extends NamedObject {
  state: DefinitionState;
  chargedBytes: number;
}

export const definitionPool: Pool = {
  name: "definitions",
  remedy: "delete the definitions of queues that are no longer used",
};
const definitionSet = { memory: definitionPool, create: () => new NamedSet<Definition>() };
export const definitionsOf = (state: State) => state.moduleState(definitionSet);

export function heapBytesOfDefinition(name: string, own: DefinitionState): number {
  const texts = [name, name, own.content, ...own.baselines];
  return 500 + 130 * own.versions.length + texts.reduce((sum, text) => sum + stringBytes(text), 0);
}

export interface Publication {
  readonly mode: PublishMode;
  readonly version: string;
  readonly content: string;
  /** How long a version stays alive without a worker. With 0, the last worker to start decides. */
  readonly rollbackMs: number;
}

export const unpublished: DefinitionState = {
  revision: 0,
  version: emptyVersion,
  content: emptyContent,
  isUnserved: false,
  baselines: [],
  versions: [{ version: emptyVersion, seenMs: 1, sinceMs: 1 }],
};

/** Returns the state of a definition after a publication. */
export function published(
  stored: DefinitionState | undefined,
  { mode, version, content, rollbackMs }: Publication,
  nowMs: number,
): DefinitionState {
  const before = stored ?? unpublished;
  const known = before.versions.find((one) => one.version === version);
  const isAlive = (one: VersionState) =>
    one.seenMs === 0 ? one.version === before.version : nowMs - one.seenMs < rollbackMs;
  const sinceMs = known && isAlive(known) ? known.sinceMs : nowMs;
  const own = { version, seenMs: mode === "deploy" ? 0 : nowMs, sinceMs };
  const others = before.versions.filter((one) => one !== known).slice(0, versionsMax - 1);
  // A worker that renews an unknown version has been running for so long that it was forgotten.
  const isNewest =
    mode === "deploy" || !stored || (mode === "start" && (!known || rollbackMs === 0));
  const rank = isNewest ? 0 : known ? before.versions.indexOf(known) : others.length;
  const newer = others.slice(0, rank);
  const versions = [...newer, own, ...others.slice(rank)];
  // An outage silences all workers. So the older version must have been renewed twice while no newer one was.
  const patienceMs = (2 * rollbackMs) / 3;
  const isGone = (one: VersionState) =>
    !isAlive(one) && (known?.seenMs ?? 0) - one.seenMs >= patienceMs;
  const mayRollBack = rollbackMs > 0 && newer.every(isGone) && nowMs - sinceMs >= patienceMs;
  const isSuperseded = newer.some((one) => one.version === before.version) && !mayRollBack;
  if (isSuperseded) return { ...before, versions };
  if (version !== before.version)
    return revised(before, { versions, version, content, isUnserved: false });
  return before.isUnserved
    ? revised(before, { versions, isUnserved: false })
    : { ...before, versions };
}

/** Returns the next revision, which has yet to be applied. */
export function revised(
  before: DefinitionState,
  change: Partial<DefinitionState>,
): DefinitionState {
  const baselines = [...new Set([...before.baselines, targetOf(before)])].slice(-baselinesMax);
  return { ...before, ...change, revision: before.revision + 1, baselines };
}

/** Returns the content that the queue's settings, limits and schedules should have. */
export function targetOf({ content, isUnserved }: DefinitionState): string {
  return isUnserved ? whileUnserved(content) : content;
}

/** Returns when a worker of any version was last seen; null if the version in force needs none. */
export function lastSeenMs({ versions, version }: DefinitionState): number | null {
  if (versions.some((one) => one.version === version && one.seenMs === 0)) return null;
  return Math.max(...versions.map(({ seenMs }) => seenMs));
}
