/** One shard's state machine with a driven clock, for tests of schedules. */

import assert from "node:assert/strict";
import { toLogIndex } from "../../../../../src/common/base/brand.ts";
import { ByteReader } from "../../../../../src/common/base/bytes.ts";
import { finishSlices } from "../../../../../src/common/base/fair-scheduler.ts";
import { parseTime } from "../../../../../src/common/base/rfc3339.ts";
import { decodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { Applier, beginEntry } from "../../../../../src/engine/queue/apply.ts";
import { checkInvariants, exportRows } from "../../../../../src/engine/queue/invariants.ts";
import type { Command } from "../../../../../src/engine/queue/registry.ts";
import { RecordCursor } from "../../../../../src/engine/queue/state/task-record.ts";
import { ZoneCalendar } from "../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import { scheduleModule } from "../../../../../src/server/features/schedules/commands.ts";
import {
  readRunProgress,
  Schedule,
  type ScheduleDefinition,
  schedulesOf,
} from "../../../../../src/server/features/schedules/state.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { recordsOf, type TaskName, toCommand } from "../../../engine/queue/ops.ts";
import { packedZones } from "./calendar/zones.ts";

export const zones = packedZones();
export const calendar = new ZoneCalendar(new ZoneRules(zones));
export const at = (text: string) => parseTime(`2026-12-19T${text}Z`) ?? 0;

export class Harness {
  schedulesMax = 2;
  readonly state = moduleRegistry.createState(true);
  private readonly applier = new Applier(this.state, moduleRegistry);
  private index = 0;
  calendar = calendar;

  apply(command: Command, timeMs = 1_000) {
    beginEntry(this.state, timeMs);
    // All blocks stay in memory, so those that are requested do not exist.
    for (const missing of this.applier.prefetch(command) ?? []) {
      assert.ok(missing.kind === "block");
      this.state.provideBlock(missing.key, undefined);
    }
    assert.equal(this.applier.prefetch(command), null);
    return this.applier.apply(command, toLogIndex(++this.index), 0);
  }

  set(
    changes: Partial<ScheduleDefinition>,
    when: object = { everySeconds: 60 },
    from = "12:00:30",
  ): number {
    const record = recordsOf([{ payload: "p", max: 3, delayMs: 0, runAtMs: 0 }]);
    const policies = {
      overlap: "allow",
      missed: "once",
      missedMs: 7 * 86_400_000,
      maxRuns: 0,
    } as const;
    const identity = {
      tenant: "t",
      name: "s",
      when: finishSlices(calendar.normalize(when)),
      shiftMs: 0,
      spreadMs: 0,
    };
    const definition = { ...identity, ...policies, queue: "q", priority: 0, record, ...changes };
    const fromMs = at(from);
    const result = this.apply({
      kind: "setSchedule",
      tenant: "t",
      definition,
      fromMs,
      schedulesMax: this.schedulesMax,
    });
    return result.kind === "scheduled" ? result.code : -1;
  }

  /** Runs the leader job until nothing is due. @returns the number of commands logged */
  runLeaderJob(time: string | number): number {
    const wallMs = typeof time === "string" ? at(time) : time;
    const now = { queueMs: wallMs, wallMs, calendar: this.calendar };
    const { leaderJob } = scheduleModule;
    let steps = 0;
    while (leaderJob.wait(this.state, now) <= 0) {
      this.apply(leaderJob.command(this.state, now), now.queueMs);
      assert.ok(++steps < 100, "the leader job terminates");
    }
    checkInvariants(this.state, exportRows(this.state, [], moduleRegistry), moduleRegistry);
    this.reloadProgress();
    return steps;
  }

  /** Replaces each schedule with what its rows hold, as a restart does. */
  private reloadProgress(): void {
    const schedules = schedulesOf(this.state);
    for (const old of [...schedules.all()]) {
      const loaded = new Schedule(old.definition);
      const row = Buffer.from(this.state.overlay.get(old.progressKey) ?? []);
      readRunProgress(loaded, new ByteReader(row));
      schedules.remove(old);
      schedules.add(loaded);
      schedules.reschedule(loaded);
    }
  }

  change(action: "pause" | "resume" | "delete", time: string): void {
    this.apply({ kind: "changeSchedule", tenant: "t", name: "s", action, fromMs: at(time) });
  }

  /** Returns the scheduled times of the queue's tasks, in order. */
  times(queue = "q"): string[] {
    const times: string[] = [];
    for (const block of this.state.blocks.values()) {
      if (block.queue.name !== queue) continue;
      const records = this.state.overlay.get(block.payloadKey);
      const cursor = new RecordCursor(Buffer.from(records ?? []));
      for (let i = 0; i < block.count; i++) {
        cursor.next();
        const { scheduledAt = "" } = decodeMetadata(cursor.metadata() ?? Buffer.alloc(6));
        times.push(scheduledAt.slice(11, 19));
      }
    }
    return times;
  }

  /** Claims all ready tasks. Returns them, with their lease token. */
  claim() {
    const claim = { kind: "claim", tenant: "t", queues: null, count: 100, bytesMax: 1e6 } as const;
    const claimed = this.apply({ ...claim, leaseMs: 1000, workerId: "w" });
    assert.ok(claimed.kind === "claimed");
    return claimed.grants.flatMap(({ block, offsets, leaseToken: token }) =>
      [...offsets].map((place) => {
        const { blockKey: key, offset } = block.addressOf(place);
        return { key, offset, token };
      }),
    );
  }

  /** Confirms that the handler of a canceled task has ended. */
  confirm(task: TaskName & { readonly token: number }): void {
    const items = [{ ...task, op: "abandon", ms: 0, result: null, error: "" }] as const;
    this.apply(toCommand({ kind: "settle", tenant: "t", worker: "w", items }));
  }

  /** Claims and cancels all ready tasks, and confirms that their handlers have ended. */
  finish(): void {
    for (const task of this.claim()) {
      this.apply({ kind: "cancel", tenant: "t", blockKey: task.key, offset: task.offset });
      this.confirm(task);
    }
  }
}
