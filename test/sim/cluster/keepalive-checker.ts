/**
 * Checks that a quiescent leader still sends heartbeats at every full tick. Keepalives carry no
 * clocks and repair no log. The check counts frames, so pauses and clock drift do not affect it.
 */
import type { StoreId } from "../../../src/common/base/brand.ts";
import { ByteReader } from "../../../src/common/base/bytes.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { nodeFrames } from "../../../src/engine/shard/replication/replica-frames.ts";
import { must } from "../violation.ts";
import { raftTickMs } from "./scenario.ts";

const keepalivesMax = Math.ceil(constants.fullTickMs / raftTickMs);

export class KeepaliveChecker {
  /** The number of keepalives since the last heartbeat, by sender, receiver and group. */
  private readonly counts = new Map<string, number>();

  /** Call for every frame of `nodeGroup` that is sent. */
  sent(from: StoreId, to: StoreId, type: number, body: Buffer): void {
    if (type === nodeFrames.keepalive) {
      for (const group of body) {
        const link = `${from} ${to} ${group}`;
        const count = (this.counts.get(link) ?? 0) + 1;
        must(count <= keepalivesMax, "a quiescent leader sends heartbeats at full ticks", link);
        this.counts.set(link, count);
      }
    } else if (type === nodeFrames.heartbeats) {
      const input = new ByteReader(body);
      while (input.left > 0) {
        this.counts.delete(`${from} ${to} ${input.u32()}`);
        input.sized();
      }
    }
  }
}
