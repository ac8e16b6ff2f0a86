/**
 * Full cycles over HTTP without the batch routes. Each client creates a task, claims one and
 * submits its result, sequentially on its own connection.
 */
import { HttpConnection, type ResponseCallback } from "./http-connection.ts";
import { Meter } from "./meter.ts";
import { createPayload, numberOf, setNumber } from "./payload.ts";
import type { HttpPlan, LoadEvent, LoadResult, Target } from "./protocol.ts";

const samplesMax = 100;
const hopsMax = 3;

export async function runHttp(
  plan: HttpPlan,
  emit: (event: LoadEvent) => void,
): Promise<LoadResult> {
  const meter = new Meter(emit);
  const run: Run = { meter, plan, isCreating: true };
  const clients = Array.from({ length: plan.clients }, (_, i) => new HttpClient(run, i));
  for (const client of clients) client.create();
  await meter.measure(plan);
  run.isCreating = false;
  await meter.drain(() => clients.every((client) => client.isIdle));
  for (const client of clients) client.close();
  return meter.result();
}

interface Run {
  readonly meter: Meter;
  readonly plan: HttpPlan;
  isCreating: boolean;
}

/** Creates, claims and completes tasks in a loop. Retries a claim that returns no task. */
class HttpClient {
  isIdle = false;
  private readonly run: Run;
  private readonly connection: RedirectingConnection;
  private readonly payload: Buffer;
  private readonly claimBody: string;
  private created = 0;
  private claimed = 0;
  private sentUs = 0;

  constructor(run: Run, index: number) {
    const { target, urls, queue, payloadBytes } = run.plan;
    this.run = run;
    this.connection = new RedirectingConnection(urls[index % urls.length] as string, target);
    this.payload = createPayload(payloadBytes);
    this.claimBody = JSON.stringify({ queues: [queue] });
  }

  create(): void {
    const { meter, plan, isCreating } = this.run;
    if (!isCreating) {
      this.isIdle = true;
      return;
    }
    this.sentUs = meter.nowUs();
    this.created = meter.ledger.send(1, this.sentUs);
    setNumber(this.payload, this.created);
    const body = `{"queue":"${plan.queue}","payload":${this.payload.toString("latin1")}}`;
    this.connection.post("/v1/tasks", body, (status, response) => {
      expect(status === 202, status, response);
      meter.createAck.record((meter.nowUs() - this.sentUs) >>> 0);
      meter.ledger.createAcked(this.created);
      if (meter.samples.length < samplesMax && this.created % 101 === 0) {
        meter.samples.push({
          id: stringField(response.toString("latin1"), '"id":"'),
          task: this.created,
        });
      }
      this.claim();
    });
  }

  close(): void {
    this.connection.close();
  }

  private claim(): void {
    this.connection.post("/v1/tasks/claim", this.claimBody, (status, response) => {
      // Another client claimed the task. Retry until that client's task is available.
      if (status === 204) return this.claim();
      expect(status === 200, status, response);
      const text = response.toString("latin1");
      const at = text.indexOf('"payload":') + '"payload":'.length;
      this.claimed = numberOf(response, at);
      this.run.meter.ledger.delivered(this.claimed);
      this.complete(stringField(text, '"id":"'), stringField(text, '"leaseToken":"'));
    });
  }

  private complete(id: string, leaseToken: string): void {
    const { meter } = this.run;
    const body = `{"state":"completed","leaseToken":"${leaseToken}"}`;
    this.connection.post(`/v1/tasks/${id}/result`, body, (status, response) => {
      expect(status === 200, status, response);
      meter.ledger.resultAcked(this.claimed, meter.nowUs());
      this.create();
    });
  }
}

/**
 * Follows redirects, keeping one connection to the initial node and one to each redirect target.
 */
class RedirectingConnection {
  private readonly url: string;
  private readonly target: Target;
  private readonly connections = new Map<string, HttpConnection>();

  constructor(url: string, target: Target) {
    this.url = url;
    this.target = target;
  }

  post(path: string, body: string, onResponse: ResponseCallback): void {
    this.send(this.url, { path, body, onResponse, hops: 0 });
  }

  close(): void {
    for (const connection of this.connections.values()) connection.close();
  }

  private send(origin: string, request: Request): void {
    let connection = this.connections.get(origin);
    if (connection === undefined) {
      connection = new HttpConnection(origin, this.target.token, this.target.ca);
      this.connections.set(origin, connection);
    }
    connection.post(request.path, request.body, (status, response, location) => {
      if (location === "" || request.hops === hopsMax)
        request.onResponse(status, response, location);
      else this.send(new URL(location).origin, { ...request, hops: request.hops + 1 });
    });
  }
}

interface Request {
  readonly path: string;
  readonly body: string;
  readonly onResponse: ResponseCallback;
  readonly hops: number;
}

/** Returns the string between `name` and the next quote. */
function stringField(json: string, name: string): string {
  const from = json.indexOf(name) + name.length;
  return json.slice(from, json.indexOf('"', from));
}

function expect(isExpected: boolean, status: number, response: Buffer): void {
  if (!isExpected) throw new Error(`unexpected status ${status}: ${response.toString("latin1")}`);
}
