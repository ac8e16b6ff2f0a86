/**
 * A worker that was suspended for longer than its lease resumes while another worker holds its
 * task. The server rejects its requests. An external system can reject them too if it remembers the
 * highest lease token.
 *
 *   node dist/client/examples/fencing.js
 */
import { createClient, QuorumQError } from "quorumq";

const client = createClient();

/** Simulates a file store that rejects writes with a lower token than the last one. */
class Store {
  private token = 0n;
  private text = "";

  write(text: string, leaseToken: string): boolean {
    if (BigInt(leaseToken) < this.token) return false;
    this.token = BigInt(leaseToken);
    this.text = text;
    return true;
  }

  read(): string {
    return this.text;
  }
}

const store = new Store();
const queues = ["fenced"];
const { id } = await client.tasks.enqueue("fenced", { text: "report" });

// The first worker stalls while it holds the task …
const slow = await client.workers.claim({ queues, leaseSeconds: 1, waitSeconds: 10 });
// … and when its lease expires, the task is delivered again.
const quick = await client.workers.claim({ queues, leaseSeconds: 60, waitSeconds: 30 });
if (slow === null || quick === null) throw new Error("another worker is using this queue");

console.log(`the second one writes: ${store.write("by the second", quick.leaseToken)}`);
console.log(`the first one writes: ${store.write("by the first", slow.leaseToken)}`);
console.log(`kept: ${store.read()}`);

try {
  await client.workers.complete(id, { leaseToken: slow.leaseToken });
} catch (error) {
  if (!(error instanceof QuorumQError)) throw error;
  console.log(`the first one settles: ${error.code}`);
}
const { state } = await client.workers.complete(id, { leaseToken: quick.leaseToken });
console.log(`the second one settles: ${state}`);
