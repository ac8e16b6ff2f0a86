/**
 * Points in the code at which a node can be made to crash. They are injected into a separate build,
 * so the product does not contain them. A node crashes at the failpoint named in its control file.
 */

import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Env } from "../process.ts";
import type { ClusterNode } from "./cluster.ts";

/** The situation in which a node reaches a failpoint, and which node does. */
type Scene =
  /** During normal work. */
  | "leader at work"
  | "follower at work"
  /** Leadership is transferred. */
  | "follower votes"
  /** A follower with an empty disk joins: it receives a snapshot and becomes a voter. */
  | "newcomer joins"
  | "leader takes in";

export interface Failpoint {
  readonly name: string;
  readonly scene: Scene;
  /** Source file, relative to the repository. */
  readonly file: string;
  /** A statement that occurs once in the file. */
  readonly find: string;
  /** Whether the node crashes before or after the statement. */
  readonly at: "before" | "after";
}

function points(
  scene: Scene,
  file: string,
  ...places: readonly (readonly [name: string, at: "before" | "after", find: string])[]
): Failpoint[] {
  return places.map(([name, at, find]) => ({ name, scene, file, find, at }));
}

const sync = "await batch.write();";
const afterCallers = "callers.length = 0;";
const send = "const sent = link.send(message, timeMs, this.deps.keptFrom());";
const sinks = "this.deliverResult(this.callbacks?.[position], result);";
const cut = "this.deps.compactLog(batch, applied.index as LogIndex);";

const delivery = "this.deps.deliver(first.responses, first.isBuffered ? null : first.last);";

export const failpoints: readonly Failpoint[] = [
  ...points(
    "leader at work",
    "src/engine/storage/group-commit.ts",
    ["leader before sync", "before", sync],
    ["leader after sync", "after", sync],
    ["leader after telling", "before", afterCallers],
  ),
  ...points(
    "follower at work",
    "src/engine/storage/group-commit.ts",
    ["follower before sync", "before", sync],
    ["follower after sync", "after", sync],
    ["follower after telling", "before", afterCallers],
  ),
  ...points(
    "leader at work",
    "src/engine/shard/shard.ts",
    ["before propose", "before", "const outcome = this.consensus.raft.propose(proposal.data);"],
    ["after propose", "after", "this.proposals.add(outcome, proposal);"],
  ),
  ...points(
    "leader at work",
    "src/engine/shard/replication/raft-loop.ts",
    ["leader before send", "before", send],
    ["leader after send", "after", send],
  ),
  ...points(
    "follower at work",
    "src/engine/shard/replication/raft-loop.ts",
    ["follower before send", "before", send],
    ["follower after send", "after", send],
    ["after step", "before", "if (isFromLeader && raft.leaderId === message.from"],
    ["before ready", "before", "const ready = deps.raft.ready();"],
  ),
  ...points(
    "leader at work",
    "src/engine/shard/replication/append-writer.ts",
    ["leader before persist", "before", "const { entries, hardState, responses } = message;"],
    ["leader persisted", "before", delivery],
  ),
  ...points(
    "follower at work",
    "src/engine/shard/replication/append-writer.ts",
    ["follower before persist", "before", "const { entries, hardState, responses } = message;"],
    ["follower persisted", "before", delivery],
    ["follower answered", "after", delivery],
  ),
  ...points(
    "leader at work",
    "src/engine/shard/applier.ts",
    ["before apply", "before", "const result = this.queue.apply("],
    ["after apply", "before", sinks],
    ["after answer", "after", sinks],
  ),
  ...points("follower at work", "src/engine/shard/applier.ts", [
    "entry applied",
    "before",
    "this.entryOffset++;",
  ]),
  ...points(
    "leader at work",
    "src/engine/shard/checkpointer.ts",
    ["before checkpoint", "before", "putCheckpoint(state, batch, applied, generation,"],
    ["before log cut", "before", cut],
    ["after log cut", "after", cut],
    ["checkpoint durable", "before", "state.overlay.thaw();"],
  ),
  ...points(
    "follower votes",
    "src/engine/storage/vote-file.ts",
    ["before vote", "before", "this.#writing = this.#slots.save([term, vote])"],
    ["after vote", "before", "this.#writing = undefined;\n    });\n    return this.#writing"],
  ),
  ...points(
    "leader takes in",
    "src/engine/shard/replication/snapshot-sender.ts",
    ["before copy", "before", "copy = copier.copy(storePath);"],
    ["before offer", "before", "const offer = encodeOffer("],
    ["chunk sent", "before", "transfer.at += bytes.length;"],
    ["member done", "before", "this.deps.finished(to, ok);"],
  ),
  ...points("leader takes in", "src/engine/shard/replication/membership.ts", [
    "before change",
    "before",
    "const outcome = raft.proposeConfChange(",
  ]),
  ...points(
    "leader takes in",
    "src/engine/shard/replication/consensus.ts",
    ["before change applies", "before", "const members = this.membership.apply(entry);"],
    ["change applied", "before", "this.membership.applied(entry);"],
  ),
  ...points(
    "newcomer joins",
    "src/engine/shard/replication/snapshot-receiver.ts",
    ["offer taken", "before", 'this.respond(from, id, "progress", 0, "");'],
    ["chunk came", "before", "transfer.at += onChunk.bytes.length;"],
    ["before install", "before", "await install.finish();"],
    [
      "before check of state",
      "before",
      "await deps.prepare(path, offer.point, verification.signal);",
    ],
    ["state handed over", "before", 'this.respond(from, id, "done", transfer.chunks, "");'],
  ),
  ...points(
    "newcomer joins",
    "src/engine/shard/replication/replica.ts",
    ["before switch", "before", "deps.stores.switchToNext();"],
    ["after switch", "after", "deps.stores.switchToNext();"],
  ),
];

const root = fileURLToPath(new URL("../../..", import.meta.url));

/** Loaded before the program: reads the active failpoint at the start, and again at SIGUSR2. */
const preload = `
const { readFileSync } = require("node:fs");
let armed = "";
function arm() { armed = readFileSync(process.env.FAILPOINT_FILE, "utf8").trim(); }
arm();
process.on("SIGUSR2", arm);
globalThis.failpoint = (name) => {
  if (name !== armed) return;
  process.kill(process.pid, "SIGKILL");
  for (;;);
};
`;

/** A build with failpoints. */
export class FailingBuild {
  private readonly path = mkdtempSync(join(tmpdir(), "quorumq-failpoints-"));

  constructor() {
    cpSync(join(root, "src"), join(this.path, "src"), { recursive: true });
    for (const name of ["node_modules", "proto", "package.json", "tsconfig.json"]) {
      symlinkSync(join(root, name), join(this.path, name));
    }
    writeFileSync(join(this.path, "preload.cjs"), preload);
    for (const point of failpoints) this.plant(point);
    const compiler = join(root, "node_modules/typescript/bin/tsc");
    const output = ["--noCheck", "--declaration", "false", "--outDir", "dist"];
    execFileSync(process.execPath, [compiler, "-p", "src", ...output], {
      cwd: this.path,
      stdio: "inherit",
    });
  }

  private plant({ name, file, find, at }: Failpoint): void {
    const path = join(this.path, file);
    const text = readFileSync(path, "utf8");
    if (text.split(find).length !== 2) throw new Error(`${name}: the statement is not in ${file}`);
    const die = `globalThis.failpoint(${JSON.stringify(name)});`;
    const put = at === "before" ? `${die} ${find}` : `${find} ${die}`;
    writeFileSync(
      path,
      text.replace(find, () => put),
    );
  }

  get script(): string {
    return join(this.path, "dist", "main.cjs");
  }

  private fileOf(nodeId: string): string {
    return join(this.path, `armed-${nodeId}`);
  }

  /** The environment that a node needs. */
  env(nodeId: string): Env {
    this.name(nodeId, "");
    return {
      NODE_OPTIONS: `--require ${join(this.path, "preload.cjs")}`,
      FAILPOINT_FILE: this.fileOf(nodeId),
    };
  }

  private name(nodeId: string, name: string): void {
    writeFileSync(this.fileOf(nodeId), name);
  }

  /**
   * Makes the node crash when it next reaches the failpoint. A node that is down crashes after its
   * next start.
   */
  arm(node: ClusterNode, { name }: Failpoint): void {
    this.name(node.id, name);
    node.server?.signal("SIGUSR2");
  }

  /** Removes the failpoint for the node's next start. */
  disarm(node: ClusterNode): void {
    this.name(node.id, "");
  }

  remove(): void {
    rmSync(this.path, { recursive: true, force: true });
  }
}
