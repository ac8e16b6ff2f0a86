/**
 * Runs steps against the product and the model. The two are compared after every request, and at
 * every instant at which either of them does something by itself.
 */
import { Claim, type ClaimFields } from "./model/claims.ts";
import { type Holder, leaseOf } from "./model/leases.ts";
import { type Call, type Delivery, Difference, type Expected, Model } from "./model/model.ts";
import { isEnding } from "./model/task.ts";
import type { Exchange } from "./product/http-api.ts";
import { Product } from "./product/product.ts";
import { type ApiRequest, type ApiResponse, matches } from "./protocol.ts";
import { claimRoute, describeStep, type Setup, type Step } from "./steps.ts";

/** The fields of a body that refer to tasks. */
interface References extends Partial<Holder> {
  readonly ids?: readonly string[];
  readonly taskId?: string;
  readonly items?: readonly References[];
}

interface OpenClaim {
  readonly claim: Claim;
  readonly fields: ClaimFields;
  readonly exchange: Exchange;
}

export class Trial {
  readonly model: Model;
  private readonly product: Product;
  private claims: OpenClaim[] = [];
  /** Receives what happens, line by line; null if nobody reads it. */
  private readonly log: string[] | null;

  private constructor({ shards, seed, features }: Setup, log: string[] | null) {
    this.model = new Model(shards, features);
    this.product = new Product(shards, seed);
    this.log = log;
  }

  static async start(setup: Setup, log: string[] | null = null): Promise<Trial> {
    const trial = new Trial(setup, log);
    await trial.product.start();
    return trial;
  }

  /** Checks what the responses do not show. Call it after the last step. */
  finish(): Promise<void> {
    return this.product.checkRows();
  }

  /** Runs a step, which takes at least 1 ms. @throws Difference */
  async run(step: Step): Promise<void> {
    const { product } = this;
    this.log?.push(`${String(product.loop.now).padStart(6)} ms  ${describeStep(step)}`);
    if (step.kind === "request") await this.request(step);
    if (step.kind === "disconnect") this.disconnect();
    if (step.kind === "restart") await this.restart(step.ms);
    await this.wait(step.kind === "wait" ? step.ms : 1);
  }

  private async wait(ms: number): Promise<void> {
    const { model, product } = this;
    const { loop } = product;
    for (const end = loop.now + ms; loop.now < end;) {
      loop.now = Math.min(end, loop.nextAt, model.nextDue);
      if (loop.now === loop.nextAt) await loop.runInstant();
      const hasResponse = this.claims.some(({ exchange }) => exchange.response !== null);
      if (!product.hasChanged && !hasResponse && loop.now < model.nextDue) continue;
      await this.observe();
      this.compare();
    }
  }

  private async restart(downMs: number): Promise<void> {
    const { model, product } = this;
    const crashedAt = model.now;
    product.crash();
    this.claims = [];
    product.loop.now += downMs;
    await product.start();
    await product.loop.runInstant();
    await this.observe();
    for (const rules of model.rules) rules.restarted?.(crashedAt);
    this.compare();
  }

  private disconnect(): OpenClaim[] {
    for (const { exchange } of this.claims) exchange.disconnect();
    return this.claims.splice(0);
  }

  private async request(request: ApiRequest): Promise<void> {
    const { model, product } = this;
    const resolved = this.resolve(request);
    if (!resolved) return;
    const interrupted = isAtomic(request, model.shards) ? [] : this.disconnect();
    const exchange = product.send(resolved);
    await product.loop.runInstant();
    await this.observe();
    const { route, params = {}, body = {} } = request;
    if (route === claimRoute) {
      this.claims.push({ claim: new Claim(model, body), fields: body, exchange });
    } else {
      const { response } = exchange;
      if (!response) throw new Difference("response", `${route} does not respond`);
      if (response.status >= 400) this.note(JSON.stringify(response.body));
      if (isMalformed(response)) throw new Difference("malformed", JSON.stringify(response.body));
      const handler = model.rules.find(({ routes }) => routes?.[route])?.routes?.[route];
      const call = { params, body, response: response.body } as Call<never, never>;
      checkResponse(route, response, handler?.(call) as Expected);
      // The request may have created the first object that a feature watches.
      await this.watch();
    }
    this.compare();
    for (const { fields } of interrupted) await this.request({ route: claimRoute, body: fields });
  }

  /** Replaces names by ids and tokens. Returns null if the sequence has no such task or lease. */
  private resolve({ route, params = {}, query = {}, body = {} }: ApiRequest): ApiRequest | null {
    const name = route.includes(" /tasks/:id") ? params["id"] : undefined;
    const resolved = this.resolveFields(body, name);
    if (!resolved) return null;
    const id = name && { id: this.model.task(name).id };
    return { route, params: { ...params, ...id }, query, body: resolved };
  }

  /** @param pathTask - the name of the task in the request's path */
  private resolveFields(fields: References, pathTask?: string): object | null {
    const { named, tasks } = this.model;
    // The id of a deleted task may belong to a new one with the same idempotency key.
    const find = (wanted: string) => {
      const one = named.get(wanted);
      return tasks.some((other) => other !== one && other.id === one?.id) ? undefined : one;
    };
    const { ids, taskId, leaseToken } = fields;
    const items = fields.items?.map((item) => this.resolveFields(item));
    if (items?.includes(null)) return null;
    const name = pathTask ?? taskId;
    const task = find(name ?? "");
    const lease = task && leaseToken && leaseOf(task, { leaseToken });
    const known = ids?.flatMap((one) => find(one)?.id ?? []);
    if ((name && !task) || (leaseToken && !lease) || known?.length === 0) return null;
    const holder = lease && { leaseToken: lease.token };
    return { ...fields, ...holder, items, ids: known, taskId: taskId && task?.id };
  }

  private async observe(): Promise<void> {
    const { model, product } = this;
    model.observe(product.loop.now, await product.listTasks());
    model.watched.clear();
    await this.watch();
  }

  private async watch(): Promise<void> {
    const { model, product } = this;
    for (const [name, request] of model.rules.flatMap((rules) => rules.watches?.() ?? [])) {
      if (model.watched.has(name)) continue;
      const exchange = product.send(request);
      await product.loop.runInstant();
      if (!exchange.response) throw new Difference("response", `${request.route} does not respond`);
      model.watched.set(name, exchange.response.body);
    }
  }

  /** Lets the model catch up with the product, and compares the two. @throws Difference */
  private compare(): void {
    const { model } = this;
    model.update();
    const answered = this.claims.filter(({ exchange }) => exchange.response !== null);
    this.claims = this.claims.filter((claim) => !answered.includes(claim));
    const granted = answered.map(({ claim, exchange }) => ({ claim, tasks: tasksOf(exchange) }));
    // Within a shard, tokens show the order in which the claims were served.
    granted.sort(
      (a, b) => Number(a.tasks[0]?.leaseToken ?? 0) - Number(b.tasks[0]?.leaseToken ?? 0),
    );
    // If several claims were served at once, it is unknown which took what the others wait for.
    const waiting = granted.length === 1 ? this.claims.map(({ claim }) => claim) : [];
    for (const { claim, tasks } of granted) {
      if (tasks.length === 0) continue;
      const names = tasks.map(({ id }) => model.tasks.find((task) => task.id === id)?.name ?? id);
      this.note(`a worker gets ${names.join(", ")} at ${model.now} ms`);
      claim.accept(tasks, waiting);
    }
    if (granted.length > 0) model.update();
    compareTasks(model);
    for (const rules of model.rules) rules.check?.();
    for (const { claim, tasks } of granted) if (tasks.length === 0) claim.checkEmpty();
    for (const { claim } of this.claims) claim.checkWaiting();
  }

  private note(text: string): void {
    this.log?.push(`             -> ${text}`);
  }
}

/**
 * Returns whether no task can start while the request is half done. An action on many tasks is not
 * atomic, so waiting workers disconnect for its duration and then claim again.
 */
function isAtomic({ route, body }: ApiRequest, shards: number): boolean {
  // A scheduled run that was held may cancel the new task just after a worker has received it.
  if (/^POST \/schedules\/.*(run|backfill)$/.test(route)) return false;
  if (/^POST \/batches\/.*(cancel|retry)$/.test(route)) return false;
  if (/(change|purge|retry)$/.test(route) && !route.includes("/workflows/")) {
    return (body as References).ids?.length === 1 || (shards === 1 && !route.endsWith("change"));
  }
  return true;
}

/** The model does not validate bodies. The shrinker can produce invalid ones. */
function isMalformed({ status, body }: ApiResponse): boolean {
  return (
    status === 400 &&
    !/singleShard/.test(JSON.stringify(body)) &&
    / is (required|not a known field)| needs? | requires |no task is named|must /.test(
      JSON.stringify(body),
    )
  );
}

function tasksOf({ response }: Exchange): readonly Delivery[] {
  const { status, body } = response as ApiResponse;
  if (status >= 400) throw new Difference("claim fails", JSON.stringify(body));
  return (body as { readonly tasks?: readonly Delivery[] }).tasks ?? [];
}

function checkResponse(route: string, { body }: ApiResponse, expected: Expected): void {
  if (matches(body, { code: undefined, ...expected })) return;
  const detail = `expected ${JSON.stringify(expected)}, got ${JSON.stringify(body)}`;
  throw new Difference(`response to ${route}`, detail);
}

function compareTasks(model: Model): void {
  for (const task of model.tasks) {
    const shown = model.shown(task);
    if (!shown) throw new Difference("lost task", `${task.name} should be ${task.state}`);
    for (const field of [
      "state",
      "failureReason",
      "due",
      "attempts",
      "maxAttempts",
      "priority",
    ] as const) {
      if (shown[field] === task[field]) continue;
      const detail = `${task.name} should have ${task[field]} at ${model.now} ms, not ${shown[field]}`;
      throw new Difference(field, detail);
    }
    if (shown.ending !== (isEnding(task) ? task.ending?.state : undefined))
      throw new Difference("ending", `${task.name} has ${shown.ending} at ${model.now} ms`);
    if (shown.key !== task.fields.fairnessKey)
      throw new Difference("key", `${task.name} has ${shown.key}`);
  }
  if (model.listed.length === model.tasks.length) return;
  const extra = model.listed.find((one) => !model.tasks.some(({ id }) => id === one.id));
  throw new Difference("extra task", `at ${model.now} ms: ${JSON.stringify(extra)}`);
}
