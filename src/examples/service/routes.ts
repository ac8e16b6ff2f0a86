/** The shop's HTTP API. */
import { createServer, type IncomingMessage } from "node:http";
import { json } from "node:stream/consumers";
import { type Client, QuorumQError } from "quorumq";
import { z } from "zod";
import {
  bookPayment,
  customerSchema,
  getExport,
  paymentSchema,
  sendWelcome,
  startExport,
} from "./tasks.ts";

async function route(client: Client, request: IncomingMessage): Promise<object | undefined> {
  const [, collection, id] = (request.url ?? "").split("/");
  if (request.method === "GET" && collection === "exports" && id) return getExport(client, id);
  if (request.method !== "POST") return undefined;
  const body = await json(request);
  if (collection === "sign-ups") {
    return { id: (await client.tasks.enqueue(sendWelcome, customerSchema.parse(body))).id };
  }
  if (collection === "payments") {
    return { id: (await client.tasks.enqueue(bookPayment, paymentSchema.parse(body))).id };
  }
  if (collection === "exports") {
    const { id, email } = customerSchema.extend({ id: z.string() }).parse(body);
    return { id: (await startExport(client, id, email)).id };
  }
  return undefined;
}

function statusOf(error: unknown): number {
  if (error instanceof z.ZodError || error instanceof SyntaxError) return 400;
  return error instanceof QuorumQError && error.code === "not_found" ? 404 : 500;
}

export function createApi(client: Client) {
  return createServer(async (request, response) => {
    try {
      const body = await route(client, request);
      response.writeHead(body ? 200 : 404).end(`${JSON.stringify(body ?? {})}\n`);
    } catch (error) {
      response.writeHead(statusOf(error)).end(`${JSON.stringify({ error: String(error) })}\n`);
    }
  });
}
