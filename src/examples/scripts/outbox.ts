/**
 * Forwards a PostgreSQL outbox table to queues. The application writes its data and the task in one
 * transaction, so that neither exists without the other, and this program moves the tasks to
 * QuorumQ. Run any number of instances: each partition of the table has one owner at a time, which
 * preserves the order of its rows.
 *
 *   psql -c "create table outbox (id bigint generated always as identity primary key,
 *              part int not null, queue text not null, payload jsonb not null)"
 *   node dist/client/examples/outbox.js
 *
 * It exits on SIGTERM. PGHOST, PGDATABASE and related variables select the database.
 */
import { execFile } from "node:child_process";
import { setTimeout as pause } from "node:timers/promises";
import { promisify } from "node:util";
import { createClient } from "quorumq";

interface Row {
  readonly id: number;
  readonly queue: string;
  readonly payload: unknown;
}

const parts = ["0", "1", "2", "3"];
const client = createClient();

/** A stand-in for the pool of your PostgreSQL library. */
async function query(sql: string): Promise<readonly Row[]> {
  const { stdout } = await promisify(execFile)("psql", ["-XAtqc", sql]);
  return stdout
    .split("\n")
    .filter((line) => line !== "")
    .map((line) => JSON.parse(line) as Row);
}

async function forward(part: string, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    const rows = await query(`select row_to_json(outbox) from outbox
      where part = ${Number(part)} order by id limit 100`);
    // No transaction spans both systems. If this process dies before the delete, the next owner
    // sends the same rows again, and the idempotency key makes that harmless.
    const options = (id: number) => ({ idempotencyKey: `outbox-${id}` });
    await Promise.all(
      rows.map(({ id, queue, payload }) => client.tasks.enqueue(queue, payload, options(id))),
    );
    const last = rows.at(-1)?.id;
    if (last === undefined) await pause(200, undefined, { signal }).catch(() => undefined);
    else {
      const ids = rows.map(({ id }) => id).join();
      await query(`delete from outbox where id in (${ids})`);
      console.log(`part ${part}: forwarded up to ${last}`);
    }
  }
}

const owner = client.groups.createOwner({
  group: "outbox",
  resources: parts,
  onAcquire: forward,
});
await owner.start();
console.log("forwarding");

process.once("SIGTERM", async () => {
  // This stops the owner first.
  await client.close();
  console.log("stopped");
});
