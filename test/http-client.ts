/** A client for tests that must control which protocol and which nodes a call uses. */
import {
  type Client,
  type ClientOptions,
  createClient,
  type ServerUrl,
} from "../src/clients/typescript/index.ts";

/** Creates a client that uses only HTTP, and does not fail over to nodes that `url` omits. */
export function httpClient(url: ServerUrl, options?: ClientOptions): Client {
  return createClient(url, { transport: "http", discover: false, ...options });
}
