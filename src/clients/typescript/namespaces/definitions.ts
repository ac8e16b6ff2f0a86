/** `client.definitions`: the definitions that the server applies. */

import type * as types from "../../../common/api/generated/types.ts";
import { checkList } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import { type Api, callOf } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import { declarationJson } from "../tasks/declaration.ts";
import { isTaskDefinition, type TaskDefinition } from "../tasks/definition.ts";

/** `client.definitions`. Workers publish their definitions by themselves. The calls require the role `admin`. */
export interface DefinitionCalls {
  /**
   * Puts definitions in force now, whichever versions workers are running: ahead of a deployment, for workers
   * without the right to publish, or to roll back at once. The role `publisher` suffices.
   */
  publish(
    definitions: readonly TaskDefinition[],
    options?: CallOptions,
  ): Promise<readonly types.PublishedDefinitionRecord[]>;
  /** Returns a queue's definition, and what operators have overridden. @throws QuorumQError not_found */
  get(queue: string, options?: CallOptions): Promise<types.DefinitionRecord>;
  /** Lists the tenant's definitions by queue, 100 per page by default. */
  list(options?: types.ListDefinitionsRequest & CallOptions): Listing<types.DefinitionRecord>;
  /** Discards the overrides. @throws QuorumQError not_found */
  reset(queue: string, options?: CallOptions): Promise<types.DefinitionRecord>;
  /**
   * Deletes a definition with its settings, its own limit and its schedules. A worker that still runs it
   * publishes it again. @throws QuorumQError not_found
   */
  delete(queue: string, options?: CallOptions): Promise<void>;
}

/** Returns a function that publishes the definitions. @throws QuorumQError invalid_argument */
export async function preparePublication(
  { http, extensions }: Pick<Api, "http" | "extensions">,
  definitions: readonly TaskDefinition[],
) {
  const list = (
    await Promise.all(definitions.map((one) => declarationJson(one, extensions)))
  ).join();
  return (mode: NonNullable<types.PublishDefinitionsRequest["mode"]>, options?: CallOptions) =>
    http.call("publishDefinitions", [], callOf(options), {
      body: `{"mode":"${mode}","definitions":[${list}]}`,
    });
}

export function createDefinitionCalls(api: Api): DefinitionCalls {
  return {
    publish: (definitions, options) =>
      api.calls.run(async () => {
        checkList("definitions", definitions);
        if (!definitions.every(isTaskDefinition))
          throw invalidArgument("definitions: must come from defineTask");
        const publish = await preparePublication(api, definitions);
        return (await publish("deploy", options)).definitions;
      }),
    get: (queue, options) => api.call("getDefinition", [queue], options),
    list: (options) => api.list("listDefinitions", "definitions", [], options),
    reset: (queue, options) => api.call("resetDefinition", [queue], options),
    delete: async (queue, options) => void (await api.call("deleteDefinition", [queue], options)),
  };
}

/** Returns `EnqueueDeps.ensureOrdered`, which asks the server once for each definition. */
export function createOrderCheck(cluster: Pick<Api, "http" | "extensions">) {
  const checks = new WeakMap<TaskDefinition, Promise<void> | null>();
  const ask = async (definition: TaskDefinition) => {
    try {
      await (await preparePublication(cluster, [definition]))("ensure");
      checks.set(definition, null);
    } catch (error) {
      checks.delete(definition);
      throw error;
    }
  };
  return (definition: TaskDefinition) => {
    if (!checks.has(definition)) checks.set(definition, ask(definition));
    return checks.get(definition) ?? null;
  };
}
