/** `quorumq placement`: shows, changes and waits for the placement of shards on nodes. */

import { QuorumQError } from "../../clients/typescript/errors.ts";
import type * as types from "../../common/api/generated/types.ts";
import { formatAge } from "../../common/base/age.ts";
import { formatBytes } from "../../common/base/byte-size.ts";
import { CliError, cliExitCodes, usageError } from "../exit-codes.ts";
import { parseChoice, parseCount, parseSeconds } from "../flags.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { registerPlacementRecover } from "./placement-recover.ts";

export interface PlacementFlags {
  readonly shards?: boolean;
  readonly replicas?: string;
  readonly bytesPerSecond?: string;
  readonly yes?: boolean;
  readonly dryRun?: boolean;
  /** A duration, or false with `--no-wait`. */
  readonly wait?: string | false;
}

const pollMs = 500;
const waitSecondsMax = 7 * 86_400;

export const dryRunOption = [
  "--dry-run",
  "print the moves that this would cause, and change nothing",
] as const;
export const wait = [
  "--wait <duration>",
  "time after which to exit with 75 (default: 1h)",
] as const;

export function registerPlacement({ program, act }: Registry): void {
  const group = program
    .command("placement")
    .description("manage the placement of shards on nodes (operator)");
  group
    .command("status", { isDefault: true })
    .description("print the nodes, the moves in progress, the plan, and what blocks it")
    .option("--shards", "also print the nodes of each shard")
    .action(
      act<PlacementFlags>(async (session, _, { shards }) => {
        printPlacement(session, await (await session.client()).cluster.getPlacement(), shards);
      }),
    );
  group
    .command("wait")
    .description("wait until the moves have finished, and every shard has its intended margin")
    .option(...wait)
    .action(
      act<PlacementFlags>(async (session, _, flags) => {
        printPlacement(
          session,
          await waitFor(session, waitLimitMsOf(flags), (now) => now.isSettled),
        );
      }),
    );
  group
    .command("set")
    .description("change the number of replicas per shard, or the rate of moves")
    .option("--replicas <n>", "1, 3, 5, or all: every node holds every shard")
    .option("--bytes-per-second <n>", "rate at which each node sends copies; 0: unlimited")
    .option("-y, --yes", "confirm a change that lowers the fault tolerance")
    .option(...dryRunOption)
    .action(act(runPlacementSet));
  group
    .command("pause")
    .description("start no further moves, except to add or remove a node")
    .action(act((session) => runPlacementUpdate(session, { paused: true })));
  group
    .command("resume")
    .description("resume paused moves")
    .action(act((session) => runPlacementUpdate(session, { paused: false })));
  registerPlacementRecover(group, act);
}

export async function runPlacementUpdate(
  session: CliSession,
  change: types.UpdatePlacementRequest,
) {
  return printPlacement(session, await (await session.client()).cluster.updatePlacement(change));
}

export async function runPlacementPlan(session: CliSession, change: types.PlanPlacementRequest) {
  const placement = await (await session.client()).cluster.planPlacement(change);
  session.terminal.note("quorumq: dry run: nothing was changed");
  return printPlacement(session, placement);
}

async function runPlacementSet(session: CliSession, _: unknown, flags: PlacementFlags) {
  const range = { min: 0, max: 10 ** 12 };
  const bytesPerSecond = parseCount("--bytes-per-second", flags.bytesPerSecond, range);
  if (flags.replicas === undefined) {
    if (bytesPerSecond === undefined) throw usageError("give --replicas or --bytes-per-second");
    if (flags.dryRun) return runPlacementPlan(session, {});
    return runPlacementUpdate(session, { bytesPerSecond });
  }
  const text = parseChoice("--replicas", flags.replicas, ["1", "3", "5", "all"]);
  const replicas = text === "all" ? text : (Number(text) as 1 | 3 | 5);
  if (flags.dryRun) return runPlacementPlan(session, { replicas });
  const { cluster } = await session.client();
  const before = (await cluster.getPlacement()).intendedMargin.nodes;
  const after = (await cluster.planPlacement({ replicas })).intendedMargin.nodes;
  if (after < before && !flags.yes) {
    const risk = `a shard would survive the loss of ${after} nodes instead of ${before}`;
    throw usageError(`--replicas: ${risk}; confirm with --yes`);
  }
  return runPlacementUpdate(session, { replicas, bytesPerSecond });
}

/** Makes a change and, without `--no-wait`, waits until a condition holds. */
export async function updateAndWait(
  session: CliSession,
  flags: PlacementFlags,
  change: types.UpdatePlacementRequest,
  isDone: (placement: types.PlacementRecord) => boolean,
): Promise<types.PlacementRecord> {
  const waitMs = waitLimitMsOf(flags);
  const changed = await (await session.client()).cluster.updatePlacement(change);
  if (flags.wait === false) return changed;
  // Another node may respond from now on, and may not have the change yet.
  return waitFor(session, waitMs, (now) => now.version >= changed.version && isDone(now));
}

export function waitLimitMsOf(flags: PlacementFlags): number {
  return 1000 * parseSeconds("--wait", flags.wait || "1h", { min: 0, max: waitSecondsMax });
}

/** Polls the placement until a condition holds. @throws CliError tempFail when the time is up */
async function waitFor(
  session: CliSession,
  waitMs: number,
  isDone: (placement: types.PlacementRecord) => boolean,
): Promise<types.PlacementRecord> {
  const { cluster } = await session.client();
  return poll(session, waitMs, cluster.getPlacement, (now) => {
    if (isDone(now)) return [];
    const moving = now.moves.length > 0 ? ["the moves continue in the background"] : [];
    return [movesText(now), ...moving, ...now.problems.map(({ text }) => text)];
  });
}

/**
 * Repeats a request until its response has no obstacles, and reports them on standard error.
 * @throws CliError tempFail when the time is up
 */
export async function poll<T>(
  session: CliSession,
  waitMs: number,
  request: () => Promise<T>,
  obstaclesOf: (response: T) => readonly string[],
): Promise<T> {
  const { clock } = session.effects;
  const endMs = clock.monotonicMs() + waitMs;
  for (let last = ""; ; await session.sleep(pollMs)) {
    const now = await request().catch((error: unknown) => {
      // A node may restart during a long wait.
      if (last !== "" && error instanceof QuorumQError) return error;
      throw error;
    });
    const isError = now instanceof QuorumQError;
    const obstacles = isError ? [now.message] : obstaclesOf(now);
    if (!isError && obstacles.length === 0) return now;
    const text = printable(obstacles.join("; "));
    if (clock.monotonicMs() >= endMs) {
      throw new CliError(cliExitCodes.tempFail, "timeout", `timed out: ${text}`);
    }
    if (text !== last) session.terminal.note(`quorumq: waiting: ${text}`);
    last = text;
  }
}

export function movesText({ isSettled, paused, moves, plan }: types.PlacementRecord): string {
  const text = isSettled ? "settled" : `${moves.length} moving, ${plan.length} planned`;
  return paused ? `${text} (paused)` : text;
}

/** Describes the failures that every shard survives, and the intended numbers if they are higher. */
export function marginText({ margin, intendedMargin, nodes }: types.PlacementRecord): string {
  const of = (key: "nodes" | "zones") => {
    const count = Math.max(0, margin[key]);
    const intended = count < intendedMargin[key] ? ` (intended: ${intendedMargin[key]})` : "";
    return `${count} ${count === 1 ? key.slice(0, -1) : key}${intended}`;
  };
  const hasZones = nodes.some(({ zone }) => zone !== "");
  return `the loss of ${of("nodes")}${hasZones ? ` or ${of("zones")}` : ""}`;
}

export const placementColumns = ["ZONE", "STATE", "REPLICAS"];

export function placementCells(node: types.PlacedNodeRecord | undefined): readonly Cell[] {
  if (node === undefined) return ["", "", ""];
  const contact = node.isDead ? ["dead"] : node.isConnected ? [] : ["unreachable"];
  const state = [node.state, ...contact, ...(node.isDiskFull ? ["disk full"] : [])].join(", ");
  return [node.zone || "-", state, node.replicas];
}

export function placedNodesTable({ output }: CliSession, { nodes }: types.PlacementRecord): string {
  const rows = nodes.map((node) => [node.id, ...placementCells(node), node.leaders]);
  return output.table(["NODE", ...placementColumns, "LEADERS"], rows);
}

function progressCells({ effects }: CliSession, move: types.ShardMoveRecord): readonly Cell[] {
  const { sentBytes = 0, totalBytes, startedAt, blockedBy } = move;
  return [
    totalBytes === undefined ? "-" : `${formatBytes(sentBytes)} of ${formatBytes(totalBytes)}`,
    startedAt
      ? formatAge(Math.max(0, effects.clock.wallMs() - new Date(startedAt).getTime()))
      : "-",
    blockedBy ? `blocked: ${blockedBy}` : "running",
  ];
}

export function printPlacement(
  session: CliSession,
  placement: types.PlacementRecord,
  hasShards = false,
) {
  const { output, terminal } = session;
  const { replicas, shards, moves, plan, problems } = placement;
  const rate = placement.bytesPerSecond;
  const names = (ids: readonly string[]) => ids.join(" ") || "-";
  const table = (columns: readonly string[], rows: readonly (readonly Cell[])[]) =>
    rows.length === 0 ? [] : ["", output.table(columns, rows)];
  const shardRows = (hasShards ? shards : []).map(({ shard, leader, voters, learners, margin }) => {
    return [shard, leader || "none", names(voters), names(learners), margin.nodes];
  });
  const moveRows = [...moves, ...plan].map((move) => {
    const cells =
      "reason" in move ? ["-", "-", `planned: ${move.reason}`] : progressCells(session, move);
    return [move.shard, names(move.add), names(move.remove), ...cells];
  });
  output.print(placement, () => [
    ...output.fields([
      ["shards", shards.length],
      ["replicas", replicas],
      ["state", movesText(placement)],
      ["survives", marginText(placement)],
      ...(rate === undefined
        ? []
        : [["rate", rate ? `${formatBytes(rate)}/s` : "unlimited"] as const]),
    ]),
    "",
    placedNodesTable(session, placement),
    ...table(["SHARD", "LEADER", "VOTERS", "LEARNERS", "MARGIN"], shardRows),
    ...table(["SHARD", "TO", "FROM", "COPIED", "AGE", "MOVE"], moveRows),
    ...(problems.length === 0 ? [] : [""]),
    ...problems.map(({ text }) => terminal.style("yellow", printable(text))),
  ]);
}
