/** The mixed load of the soak test: one application that uses most features, with 1 KB payloads. */
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient, defineTask } from "../../../src/clients/typescript/index.ts";

interface Payload {
  readonly name: string;
  readonly filler: string;
}

const tickMs = 250;
/** No fault lasts this long, so no call may fail. */
const timeoutMs = 100_000;
const options = { maxAttempts: 100, backoffPolicy: "fixed", backoffSeconds: 1 } as const;

export class Load {
  /** The names of the tasks that were enqueued, and whose handlers have not yet finished. */
  readonly pending = new Set<string>();
  readonly errors: string[] = [];
  /** The durations of enqueues since the array was last emptied, ms. */
  readonly latenciesMs: number[] = [];
  created = 0;
  private readonly client;
  private readonly calls = new Set<Promise<unknown>>();
  private isOver = false;

  private readonly finish = ({ name }: Payload) => {
    this.pending.delete(name);
    return { name };
  };
  private readonly plain = defineTask({ name: "plain", options, handler: this.finish });
  private readonly ordered = defineTask({ name: "ordered", options, handler: this.finish });
  private readonly limited = defineTask({ name: "limited", options, handler: this.finish });
  private readonly flaky = defineTask({
    name: "flaky",
    options,
    handler: (payload: Payload) => {
      if (Math.random() < 0.5) throw new Error("a planned failure");
      return this.finish(payload);
    },
  });
  private readonly saga = defineTask({
    name: "saga",
    options,
    handler: async (payload: Payload, { step }) => {
      await step.run("first", () => payload.filler);
      await step.sleep("pause", "2s");
      await step.invoke(this.plain, { ...payload, name: "child" });
      await step.waitFor("go");
      return step.run("last", () => this.finish(payload));
    },
  });

  constructor(urls: readonly string[]) {
    this.client = createClient([...urls], { timeoutMs });
    this.client.on("waiting", () => undefined);
  }

  /** @param rate - the number of plain tasks per second; the other features add about a third */
  async start(rate: number): Promise<void> {
    const { client, plain, ordered, limited, flaky, saga } = this;
    await client.limits.set("shared", { concurrency: 20, keyConcurrency: 2 });
    await client.queues.set("limited", { limits: ["shared"] });
    await client.queues.set("ordered", { ordered: true });
    const run = plain.with({ name: "scheduled", filler: "" });
    await client.schedules.set("tick", run, { everySeconds: 1 });
    const tasks = [plain, ordered, limited, flaky, saga];
    const worker = client.createWorker({ tasks, concurrency: 100, leaseSeconds: 20 });
    worker.on("waiting", () => undefined);
    worker.on("error", () => undefined);
    await worker.start();
    void this.produce(Math.ceil((rate * tickMs) / 1000));
  }

  async stopProducing(): Promise<void> {
    this.isOver = true;
    await Promise.all(this.calls);
    // The schedule must still be running.
    this.pending.add("scheduled");
  }

  close(): Promise<void> {
    this.isOver = true;
    return this.client.close();
  }

  private payload(): Payload {
    const name = String(this.created++);
    this.pending.add(name);
    return { name, filler: randomBytes(750).toString("base64") };
  }

  /** Does not wait for responses, so that a fault does not reduce the load. */
  private async produce(perTick: number): Promise<void> {
    const { tasks, workflows } = this.client;
    for (let tick = 0; !this.isOver; tick++) {
      // The keys never return, so whatever a node keeps per key would grow.
      const fairnessKey = `customer-${tick >> 2}`;
      for (let i = 0; i < perTick; i++) this.track(this.timedEnqueue());
      this.track(tasks.enqueue(this.flaky, this.payload(), { delaySeconds: tick % 10 }));
      this.track(tasks.enqueue(this.ordered, this.payload(), { fairnessKey }));
      this.track(tasks.enqueue(this.limited, this.payload(), { fairnessKey }));
      this.track(tasks.enqueue(this.plain, this.payload(), { uniqueKey: `unique-${tick}` }));
      if (tick % 4 === 0) this.track(this.signaledSaga());
      if (tick % 20 === 1) this.track(this.batch());
      if (tick % 8 === 2) {
        const first = this.plain.with(this.payload());
        const second = this.plain.with(this.payload(), { after: ["first"] });
        this.track(workflows.create({ id: `workflow-${tick}`, tasks: { first, second } }));
      }
      await sleep(tickMs);
    }
  }

  private async timedEnqueue(): Promise<void> {
    const payload = this.payload();
    const startMs = performance.now();
    await this.client.tasks.enqueue(this.plain, payload, { idempotencyKey: payload.name });
    this.latenciesMs.push(performance.now() - startMs);
  }

  private async signaledSaga(): Promise<void> {
    const handle = await this.client.tasks.enqueue(this.saga, this.payload());
    await handle.signal("go", true, { signalId: "once" });
  }

  private async batch(): Promise<void> {
    const batch = await this.client.batches.create({ onSuccess: this.plain.with(this.payload()) });
    await batch.add(Array.from({ length: 20 }, () => this.plain.with(this.payload())));
    await batch.close();
  }

  private track(call: Promise<unknown>): void {
    const tracked = call
      .catch((error) => this.errors.push(`${error?.code}: ${error}`))
      .finally(() => this.calls.delete(tracked));
    this.calls.add(tracked);
  }
}
