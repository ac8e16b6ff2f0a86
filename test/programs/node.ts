/** The specification's node, which has any number of shards, behind the requests of the SDK. */
import type { TestServerLink } from "../../src/clients/typescript/system.ts";
import { Product } from "../spec/product/product.ts";
import { isFinished } from "./history.ts";

type Request = Parameters<TestServerLink["send"]>[0];
type Response = Awaited<ReturnType<TestServerLink["send"]>>;

/** The node has no tokens and no cluster. */
const fixedResponses: Readonly<Record<string, object>> = {
  "GET /identity": { roles: ["worker"] },
  "GET /cluster/nodes": { nodes: [] },
};

export class VirtualNode {
  private readonly product: Product;

  constructor(shards: number, seed: number) {
    this.product = new Product(shards, seed);
  }

  get loop() {
    return this.product.loop;
  }

  start(): Promise<void> {
    return this.product.start();
  }

  async advance(ms: number): Promise<void> {
    await this.loop.finish(new Promise<void>((resolve) => this.loop.after(ms, resolve)));
  }

  async isIdle(): Promise<boolean> {
    const tasks = await this.product.listTasks();
    return tasks.every(isFinished);
  }

  /** @param life - aborted when the sender's process ends */
  send({ method, path, body, signal }: Request, life?: AbortSignal): Promise<Response> {
    const { pathname, searchParams } = new URL(path.slice("/v1".length), "http://node");
    const params: Record<string, string> = {};
    const pattern = pathname.replace(
      /(?<=^\/tasks\/)[\da-f-]{36}|(?<=^\/queues\/)\w+/u,
      (value) => {
        const name = pathname.startsWith("/tasks") ? "id" : "queue";
        params[name] = value;
        return `:${name}`;
      },
    );
    const route = `${method} ${pattern}`;
    return new Promise((resolve, reject) => {
      const respond = (status: number, json: unknown) =>
        resolve({ status, headers: {}, text: JSON.stringify(json) });
      if (route in fixedResponses) return respond(200, fixedResponses[route]);
      signal.throwIfAborted();
      const query = Object.fromEntries(searchParams);
      const exchange = this.product.send({
        route,
        params,
        query,
        body: body && JSON.parse(`${body}`),
      });
      const disconnect = () => {
        exchange.disconnect();
        reject(new Error("aborted"));
      };
      for (const one of [signal, life]) one?.addEventListener("abort", disconnect);
      exchange.onResponse = (response) => {
        for (const one of [signal, life]) one?.removeEventListener("abort", disconnect);
        respond(response.status, response.body);
      };
      if (exchange.response) exchange.onResponse(exchange.response);
    });
  }
}
