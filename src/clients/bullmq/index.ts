/**
 * `quorumq/bullmq`: runs the classes of BullMQ 6 on QuorumQ. See docs/guide/bullmq.md.
 * @module
 */
import type { BackendFactory, IQueueBackend } from "bullmq";
import { checkOptions } from "../typescript/check-options.ts";
import { parseUrls } from "../typescript/http/send.ts";
import type { HttpClientOptions } from "../typescript/http/types/client.ts";
import { convertOptions } from "./arguments.ts";
import { type BullOptions, QueueBackend } from "./backend.ts";
import { failFastOf } from "./fail-fast.ts";
import type { GroupRules } from "./groups.ts";
import {
  checkCopies,
  prepareSandboxes,
  refuseBundledSandboxes,
  registerFactory,
} from "./sandboxes.ts";

export type { GroupRules };

/** How the backend reaches the server. */
export interface BackendOptions extends Pick<HttpClientOptions, "token" | "tls" | "discover"> {
  /**
   * Declares that the file of each sandboxed processor sets the backend itself. Without it, sandboxes
   * are refused if BullMQ is bundled, because they cannot inherit the backend then.
   */
  readonly sandboxesSetBackend?: boolean;
}

/**
 * Returns a factory for BullMQ's `setDefaultBackendFactory`, or for the last argument of its
 * constructors. Of their option `connection`, only the settings for failing fast then apply.
 *
 * @param endpoints - the base URLs of the nodes, as "http://host:port", in an array or separated by
 *   commas
 * @throws QuorumQError invalid_argument
 */
export function createBackendFactory(
  endpoints: string | readonly string[],
  options: BackendOptions = {},
): BackendFactory<IQueueBackend, unknown> {
  checkOptions(options, optionNames);
  const urls = parseUrls(endpoints);
  const { sandboxesSetBackend = false, ...client } = options;
  const server = { ...client, endpoints: urls, discover: options.discover ?? true };
  const factory: BackendFactory<IQueueBackend, unknown> = (name, owner, use = {}) => {
    const { blocking = false, withBlockingConnection: isWorker = false } = use;
    checkCopies();
    if (isWorker) prepareSandboxes(createBackendFactory);
    // A worker that gave up would run jobs twice, and a QueueEvents has no caller to fail.
    const failFast = isWorker || blocking ? undefined : failFastOf(owner);
    return new QueueBackend(server, name, convertOptions(owner as BullOptions), isWorker, failFast);
  };
  registerFactory(factory, [urls, client], sandboxesSetBackend);
  if (!prepareSandboxes(createBackendFactory)) refuseBundledSandboxes(createBackendFactory);
  return factory;
}

const optionNames = new Set(["token", "tls", "discover", "sandboxesSetBackend"]);

declare module "bullmq" {
  interface BaseJobOptions {
    /** The job's group. Groups take turns, and the queue's `GroupRules` apply to each separately. */
    group?: { id: string | number };
  }
  interface QueueBaseOptions<ConnectionOptionsType> {
    /** For a `Worker` or a `Queue`: the rules that apply to each of the queue's groups. */
    group?: GroupRules;
  }
}
