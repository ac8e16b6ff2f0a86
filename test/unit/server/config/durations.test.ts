/** Durations in time settings. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { configKeyNames, definitionOf, envName } from "../../../../src/server/config/keys.ts";
import { parse, problemsOf, type TestSources } from "./sources.ts";

type Settings = Readonly<Record<string, string | number | boolean>>;

function asYaml(settings: Settings): TestSources {
  const document: Record<string, unknown> = {};
  for (const [name, value] of Object.entries(settings)) {
    const [group = "", rest] = name.split(".");
    document[group] = rest ? { ...(document[group] as object), [rest]: value } : value;
  }
  return { argv: ["--config", "q.yaml"], files: { "q.yaml": JSON.stringify(document) } };
}

const sources: Readonly<Record<string, (settings: Settings) => TestSources>> = {
  file: asYaml,
  flags: (settings) => ({ argv: Object.entries(settings).map(([name, to]) => `--${name}=${to}`) }),
  environment: (settings) => ({
    env: Object.fromEntries(Object.entries(settings).map(([name, to]) => [envName(name), `${to}`])),
  }),
};

for (const [name, source] of Object.entries(sources)) {
  describe(`settings in the ${name}`, () => {
    test("durations are converted to the unit of the key", () => {
      const { config } = parse(
        source({
          "retention.doneSeconds": "1h30m",
          "defaults.backoffSeconds": "250ms",
          "raft.electionMs": "1.1s",
          "http.slowMs": 70,
        }),
      );
      assert.equal(config.retention.doneSeconds, 5400);
      assert.equal(config.defaults.backoffSeconds, 0.25);
      assert.equal(config.raft.electionMs, 1100);
      assert.equal(config.http.slowMs, 70);
    });

    test("a duration must be valid, whole and in range", () => {
      for (const value of ["5 months", "1500ms", "2d"]) {
        const [problem = ""] = problemsOf(source({ "defaults.leaseSeconds": value }));
        assert.match(problem, /^defaults\.leaseSeconds: must be whole seconds from .* such as 5m/u);
      }
    });
  });
}

test("every time setting accepts its default as a duration", () => {
  for (const key of configKeyNames.filter((name) => /(Seconds|Ms)$/u.test(name))) {
    const { type, defaultValue } = definitionOf(key);
    const text = `${defaultValue}${key.endsWith("Ms") ? "ms" : "s"}`;
    assert.equal(type.fromString(text), defaultValue, key);
  }
});

test("codeQ's variables set their keys without a warning", () => {
  const { config, notices } = parse({
    env: {
      CLUSTER_ENABLED: "true",
      CLUSTER_SELF_ID: "a",
      CLUSTER_NODES: "a=127.0.0.1:7001",
      BACKOFF_BASE_SECONDS: "7",
    },
  });
  assert.deepEqual([config.hashRouting.enabled, config.defaults.backoffSeconds], [true, 7]);
  assert.deepEqual(notices, []);
});
