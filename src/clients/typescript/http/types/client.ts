/** The options for reaching one cluster over HTTP. */

import type { ClientEffects } from "../../system.ts";
import type { TlsSource } from "../../tls.ts";
import type { TokenSource } from "../../token.ts";

export interface HttpClientOptions {
  /**
   * The base URLs of the nodes as "http://host:port", either in an array or separated by commas.
   * Nodes listen on port 8080 by default.
   */
  readonly endpoints: string | readonly string[];
  /**
   * The token, or a function that returns one for tokens that expire. Omit it for a server without
   * authentication.
   */
  readonly token?: TokenSource | undefined;
  /**
   * The trusted CAs and the client certificate for `https://` endpoints. Pass file names or a
   * function for certificates that are rotated.
   */
  readonly tls?: TlsSource | undefined;
  /** The time limit for a call in ms, including retries but not long polls. Defaults to 30,000. */
  readonly timeoutMs?: number | undefined;
  /** Overrides the clock, timers and random numbers, for tests. Defaults to the real ones. */
  readonly effects?: ClientEffects | undefined;
  /** Whether calls fail over to the other nodes that the cluster lists. Defaults to false. */
  readonly discover?: boolean | undefined;
  /** Accepts lists and counts that lack unavailable shards, and receives the numbers of those. */
  readonly onMissingShards?: ((shards: readonly number[]) => void) | undefined;
}
