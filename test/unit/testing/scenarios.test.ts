/**
 * The scenarios that every SDK must pass. integration/python/test_scenarios.py runs the same data.
 *
 * A scenario starts on 1 January 2030 with one worker for its `definitions`, and performs its `actions`.
 * The handlers record the `attempts`. They return their payload's `id` in upper case, unless the payload asks
 * for a number of `failures`, or for one that `isPermanent`.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  defineTask,
  FailTask,
  type TaskDefinition,
} from "../../../src/clients/typescript/index.ts";
import { createTestServer, type TestServer } from "../../../src/testing/index.ts";

interface Declared {
  readonly name: string;
  /** The names of definitions. */
  readonly after?: Readonly<Record<string, string>>;
}

interface Payload {
  readonly id: string;
  readonly failures?: number;
  readonly isPermanent?: boolean;
}

interface NewTask {
  readonly queue: string;
  readonly payload: Payload;
  readonly options?: object;
  /** The producer's own definition, or null if it has none. Defaults to the worker's. */
  readonly producer?: Declared | null;
}

type Action =
  | { readonly kind: "advance"; readonly duration: `${number}s` }
  | { readonly kind: "enqueue"; readonly task: NewTask }
  | { readonly kind: "createWorkflow"; readonly tasks: Readonly<Record<string, NewTask>> }
  | {
      readonly kind: "setSchedule";
      readonly name: string;
      readonly task: NewTask;
      readonly settings: object;
    }
  | {
      readonly kind: "updateQueue" | "updateLimit";
      readonly name: string;
      readonly settings: object;
    }
  | {
      readonly kind: "pauseQueue" | "resumeQueue" | "pauseSchedule" | "resetDefinition";
      readonly name: string;
    };

interface Scenario {
  readonly name: string;
  readonly definitions: readonly Declared[];
  readonly actions: readonly Action[];
  readonly versions?: Readonly<Record<string, string>>;
  readonly attempts: readonly string[];
}

const file = new URL("../../fixtures/scenarios.json", import.meta.url);
const scenarios: readonly Scenario[] = JSON.parse(readFileSync(file, "utf8"));
const startAt = Date.UTC(2030, 0);

function mapValues<From, To>(object: Readonly<Record<string, From>>, map: (value: From) => To) {
  return Object.fromEntries(Object.entries(object).map(([name, value]) => [name, map(value)]));
}

function perform(
  server: TestServer,
  definitions: Map<string, TaskDefinition>,
  action: Action,
): Promise<unknown> {
  const { client } = server;
  const taskOf = ({ queue, payload, options, producer }: NewTask) => {
    const definition = producer ? defineTask({ ...producer, after: {} }) : definitions.get(queue);
    if (producer === null || definition === undefined) return { queue, payload, ...options };
    return definition.with(payload, options);
  };
  switch (action.kind) {
    case "advance":
      return server.advance(action.duration);
    case "enqueue":
      return client.tasks.enqueueMany([taskOf(action.task)]);
    case "createWorkflow":
      return client.workflows.create({ tasks: mapValues(action.tasks, taskOf) });
    case "setSchedule":
      return client.schedules.set(action.name, taskOf(action.task), action.settings);
    case "pauseSchedule":
      return client.schedules.pause(action.name);
    case "updateQueue":
      return client.queues.update(action.name, (old) => ({ ...old, ...action.settings }));
    case "pauseQueue":
      return client.queues.pause(action.name);
    case "resumeQueue":
      return client.queues.resume(action.name);
    case "updateLimit":
      return client.limits.update(action.name, (old) => ({ ...old, ...action.settings }));
    case "resetDefinition":
      return client.definitions.reset(action.name);
  }
}

for (const scenario of scenarios) {
  test(scenario.name, async (t) => {
    const attempts: string[] = [];
    const definitions = new Map<string, TaskDefinition>();
    for (const { after = {}, ...declared } of scenario.definitions) {
      const definition = defineTask({
        ...declared,
        after: mapValues(after, (name) => definitions.get(name) as TaskDefinition),
        handler({ id, failures = 0, isPermanent }: Payload, { task, results }): string {
          const seconds = (server.now().getTime() - startAt) / 1000;
          const given = Object.entries(results).map(([name, result]) => ` ${name}=${result}`);
          attempts.push(`${seconds}s ${id} #${task.attempt}${given.join("")}`);
          if (isPermanent) throw new FailTask("as requested");
          if (task.attempt <= failures) throw new Error("as requested");
          return id.toUpperCase();
        },
      });
      definitions.set(declared.name, definition);
    }
    const server = await createTestServer({ tasks: [...definitions.values()], startAt });
    t.after(server.close);
    for (const action of scenario.actions) await perform(server, definitions, action);
    assert.deepEqual(attempts, scenario.attempts);
    for (const [queue, version] of Object.entries(scenario.versions ?? {}))
      assert.equal((await server.client.definitions.get(queue)).version, version);
  });
}
