/**
 * The client is loaded from dist, so that the benchmark measures the code that users run. Its types
 * come from src.
 */
import type { createProducerStream } from "../../src/clients/typescript/producer/producer-stream.ts";
import type { createWorkerStream } from "../../src/clients/typescript/worker/worker-stream.ts";
import { distFolder } from "../paths.ts";

export interface ClientBuild {
  readonly createProducerStream: typeof createProducerStream;
  readonly createWorkerStream: typeof createWorkerStream;
}

export async function loadClientBuild(): Promise<ClientBuild> {
  return (await import(new URL("client/index.js", distFolder).href)) as ClientBuild;
}
