/**
 * An example queue module (src/engine/queue/module.ts), for tests of what all modules share. A reminder
 * has a row, is kept in memory, becomes due by the wall clock, and then creates a task.
 */

import { ByteReader, ByteWriter } from "../../../../src/common/base/bytes.ts";
import { createBlock } from "../../../../src/engine/queue/commands/create.ts";
import { footprintOfData } from "../../../../src/engine/queue/footprint.ts";
import {
  type CommandType,
  doneCodec,
  type QueueModule,
} from "../../../../src/engine/queue/module.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { recordsOf } from "./ops.ts";

interface Reminder {
  readonly atMs: number;
  readonly queue: string;
}

interface Remind extends Reminder {
  readonly kind: "remind";
  readonly name: string;
}

/** The leader lists the reminders that are due. */
interface FireReminders {
  readonly kind: "fireReminders";
  readonly wallMs: number;
}

type Done = { readonly kind: "done" };

const prefix = "}";
const memory = { boundedBy: "the test" };
const reminderMap = { memory, create: () => new Map<string, Reminder>() };
export const remindersOf = (state: State) => state.moduleState(reminderMap);

function encode(out: ByteWriter, { atMs, queue }: Reminder): void {
  out.u48(atMs);
  out.latin1(queue);
}

function decode(input: ByteReader): Reminder {
  return { atMs: input.u48(), queue: input.latin1() };
}

const remind: CommandType<Remind, Done> = {
  kind: "remind",
  number: 200,
  level: 2,
  admission: () => footprintOfData,
  result: doneCodec,
  encode(out, command) {
    out.latin1(command.name);
    encode(out, command);
  },
  decode: (input) => ({ kind: "remind", name: input.latin1(), ...decode(input) }),
  prefetch: () => null,
  apply(state, { name, atMs, queue }) {
    const row = new ByteWriter(32);
    encode(row, { atMs, queue });
    state.overlay.put(prefix + name, row.finish());
    remindersOf(state).set(name, { atMs, queue });
    return { kind: "done" };
  },
};

const fireReminders: CommandType<FireReminders, Done> = {
  kind: "fireReminders",
  number: 201,
  level: 2,
  admission: "leader",
  result: doneCodec,
  encode: (out, { wallMs }) => out.u48(wallMs),
  decode: (input) => ({ kind: "fireReminders", wallMs: input.u48() }),
  prefetch: () => null,
  apply(state, { wallMs }) {
    const reminders = remindersOf(state);
    for (const [name, { atMs, queue }] of [...reminders].sort(([a], [b]) => (a < b ? -1 : 1))) {
      if (atMs > wallMs) continue;
      const records = recordsOf([{ payload: name, max: 3, delayMs: 0, runAtMs: 0 }]);
      createBlock(state, { tenant: "t", queue, priority: 0, count: 1, records });
      state.overlay.remove(prefix + name);
      reminders.delete(name);
    }
    return { kind: "done" };
  },
};

export const remindersModule = {
  commands: [remind, fireReminders],
  rows: [
    {
      prefix,
      memory,
      load: (state, key, row) =>
        void remindersOf(state).set(key.slice(1), decode(new ByteReader(row))),
      recover(key, row, put) {
        decode(new ByteReader(row));
        put(key, row);
      },
    },
  ],
  leaderJob: {
    admission: "create",
    watches: remindersOf,
    wait: (state, { wallMs }) =>
      Math.min(...[...remindersOf(state).values()].map(({ atMs }) => atMs - wallMs)),
    command: (_, { wallMs }) => ({ kind: "fireReminders", wallMs }),
  },
  check(state, rows) {
    const stored = [...rows.keys()].filter((key) => key.startsWith(prefix)).sort();
    const kept = [...remindersOf(state).keys()].map((name) => prefix + name).sort();
    if (stored.join() !== kept.join()) throw new Error(`reminders: ${stored} but ${kept}`);
  },
} as const satisfies QueueModule;
