/** `quorumq placement recover`: recovers shards that have lost their majority. */
import type { Command } from "commander";
import type * as types from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount } from "../flags.ts";
import type { Registry } from "../registry.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";

interface RecoverFlags {
  readonly shards?: string;
  readonly backup?: string;
  readonly allowEmpty?: boolean;
  readonly minToken?: string;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
}

export function registerPlacementRecover(group: Command, act: Registry["act"]): void {
  group
    .command("recover")
    .description("recover shards that have lost their majority for good, while the others serve")
    .option("--shards <n,...>", "only these shards (default: all that are lost)")
    .option("--backup <path>", "an absolute path or S3 URL that the responding node can read")
    .option("--allow-empty", "let a shard of which no copy is left continue empty")
    .option("--min-token <token>", "make new fencing tokens higher than this one")
    .option("--dry-run", "print what may be lost, and change nothing")
    .option("-y, --yes", "accept the loss")
    .action(act(runRecover));
}

async function runRecover(session: CliSession, _: unknown, flags: RecoverFlags): Promise<void> {
  const { backup, allowEmpty, minToken, dryRun, yes } = flags;
  if (!dryRun && !yes) {
    throw usageError(
      "a recovery may lose acknowledged writes: see which with --dry-run, then confirm with --yes",
    );
  }
  const range = { min: 0, max: constants.shards - 1 };
  const shards = flags.shards?.split(",").map((text) => parseCount("--shards", text, range));
  const { cluster } = await session.client();
  const request = { shards, backup, allowEmpty, minToken, acceptLoss: !dryRun };
  const report = await cluster.recoverShards(request);
  if (dryRun) session.terminal.note("quorumq: dry run: nothing was changed");
  session.output.print(report, () => linesOf(session, report));
  if (report.paused) {
    session.terminal.note(
      "quorumq: moves are paused, so a recovered shard keeps a single voter: run quorumq placement resume",
    );
  }
  const pending = [...report.shards, ...report.earlier].filter((one) => one.state === "recovering");
  if (dryRun || pending.length === 0) return;
  const text = `the recovery of shard ${pending.map(({ shard }) => shard).join(", ")} continues in the background: run quorumq placement wait`;
  throw new CliError(cliExitCodes.tempFail, "timeout", text);
}

function linesOf({ output }: CliSession, { shards, earlier, unreachable }: types.RecoveryRecord) {
  const table = (all: types.RecoveryRecord["shards"]) =>
    output.table(
      ["SHARD", "STATE", "SOURCE", "NODE", "LAST INDEX", "MAY LOSE"],
      all.map(({ shard, state, source, node, lastIndex, completeUntil }) => {
        const loss = completeUntil ? `writes after ${completeUntil}` : "everything";
        return [shard, state, source, node, lastIndex, loss];
      }),
    );
  const lines = shards.length === 0 ? ["no shard has lost its majority"] : [table(shards)];
  if (shards.length > 0) {
    const names = printable(unreachable.join(", "));
    lines.push("", `no other shard loses anything; unreachable nodes: ${names || "none"}`);
  }
  return earlier.length === 0 ? lines : [...lines, "", "earlier recoveries:", table(earlier)];
}
