/** Variables that platforms, shells and other programs put into a node's environment. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { parse, problemsOf } from "./sources.ts";

describe("variables that Kubernetes and Docker create for services", () => {
  const ip = "10.96.0.12";
  const environments: Readonly<Record<string, Readonly<Record<string, string>>>> = {
    "a service named quorumq": {
      QUORUMQ_SERVICE_HOST: ip,
      QUORUMQ_SERVICE_PORT: "8080",
      QUORUMQ_SERVICE_PORT_HTTP: "8080",
      QUORUMQ_PORT: `tcp://${ip}:8080`,
      QUORUMQ_PORT_8080_TCP: `tcp://${ip}:8080`,
      QUORUMQ_PORT_8080_TCP_PROTO: "tcp",
      QUORUMQ_PORT_8080_TCP_PORT: "8080",
      QUORUMQ_PORT_8080_TCP_ADDR: ip,
    },
    "services whose names hold ours": {
      QUORUMQ_NODES_SERVICE_HOST: ip,
      QUORUMQ_NODES_PORT_7000_TCP_ADDR: ip,
      QUORUMQ_PORT_53_UDP: `udp://${ip}:53`,
      QUORUMQ_RAFT_PORT: `tcp://${ip}:7000`,
    },
    "a linked container": {
      QUORUMQ_NAME: "/web/quorumq",
      QUORUMQ_PORT: "tcp://172.17.0.5:8080",
      QUORUMQ_PORT_8080_TCP_PORT_START: "8080",
      QUORUMQ_ENV_NODE_VERSION: "24.1.0",
      QUORUMQ_ENV_QUORUMQ_INSECURE: "true",
    },
  };
  for (const [name, env] of Object.entries(environments)) {
    test(`change nothing: ${name}`, () => {
      const { config, notices } = parse({ env });
      assert.deepEqual(config, parse({}).config);
      assert.deepEqual(notices, []);
    });
  }

  test("set no key, even where a service has the name of a key", () => {
    const env = { QUORUMQ_HTTP_PORT: `tcp://${ip}:80`, QUORUMQ_HTTP_SERVICE_HOST: ip };
    const { config, notices } = parse({ env: { ...env, PORT: "8123" } });
    assert.equal(config.http.port, 8123);
    assert.match(notices.join("\n"), /^QUORUMQ_HTTP_PORT: ignored, .*Kubernetes/);
  });
});

describe("unknown variables with our prefix", () => {
  test("of other programs are ignored with a log line, which names a similar key", () => {
    const env = {
      QUORUMQ_VERSION: "1.2",
      QUORUMQ_DASHBOARD: "http://q",
      QUORUMQ_DURABILITY: "interval",
    };
    const { config, notices } = parse({ env });
    assert.equal(config.storage.durability, "always");
    assert.equal(notices.length, 3);
    assert.match(notices[0] ?? "", /^"QUORUMQ_VERSION": ignored, it is not a configuration key$/);
    assert.match(notices[2] ?? "", /QUORUMQ_STORAGE_DURABILITY\?$/);
  });

  const typos = {
    QUORUMQ_HTTP_PROT: "QUORUMQ_HTTP_PORT",
    QUORUMQ_STORAGEPATH: "QUORUMQ_STORAGE_PATH",
    QUORUMQ_RAFT_SECRETS: "QUORUMQ_RAFT_SECRET",
    QUORUMQ_RAFT_SELFID: "QUORUMQ_RAFT_SELF_ID",
    QUORUMQ_STORAGE_DURABILTIY: "QUORUMQ_STORAGE_DURABILITY",
    QUORUMQ_INSECUER: "QUORUMQ_INSECURE",
    QUORUMQ_CONFG: "QUORUMQ_CONFIG",
    QUORUMQ_PROT: "QUORUMQ_HTTP_PORT",
    QUORUMQ_raft_enabled: "QUORUMQ_RAFT_ENABLED",
  };
  for (const [given, meant] of Object.entries(typos)) {
    test(`with a typo are rejected: ${given}`, () => {
      const [line = "", ...more] = problemsOf({ env: { [given]: "x" } });
      assert.equal(more.length, 0);
      assert.ok(line.includes(given) && line.endsWith(`${meant}?`), line);
    });
  }
});

describe("HOST and PORT, which other programs set too", () => {
  test("have lower priority than our own names", () => {
    const env = { PORT: "5000", QUORUMQ_HTTP_PORT: "8121" };
    const { config, origins } = parse({ env });
    assert.equal(config.http.port, 8121);
    assert.equal(origins["http.port"], "env QUORUMQ_HTTP_PORT");
    const tcsh = { HOST: "build-7.example.com", QUORUMQ_HTTP_HOST: "127.0.0.2" };
    assert.equal(parse({ env: tcsh }).config.http.host, "127.0.0.2");
  });

  test("a machine's name in HOST opens no listener without permission", () => {
    const { config, origins, notices } = parse({ env: { HOST: "build-7" } });
    assert.equal(config.http.host, "127.0.0.1");
    assert.equal(origins["http.host"], "default");
    assert.match(notices.join("\n"), /^HOST: "build-7" is ignored.*QUORUMQ_HTTP_HOST/);
    const allowed = parse({ env: { HOST: "build-7", QUORUMQ_INSECURE: "true" } });
    assert.equal(allowed.config.http.host, "build-7");
  });

  test("a compiler's target in HOST is not used as a host", () => {
    const env = { HOST: "x86_64-conda-linux-gnu", QUORUMQ_INSECURE: "true" };
    assert.equal(parse({ env }).config.http.host, "127.0.0.1");
  });

  test("an address in HOST is used, or rejected with the reason", () => {
    const env = { HOST: "0.0.0.0" };
    assert.match(problemsOf({ env })[0] ?? "", /not loopback and no tokens/);
    const open = parse({ env: { ...env, QUORUMQ_INSECURE: "true" } });
    assert.equal(open.config.http.host, "0.0.0.0");
  });
});

test("codeQ variables without effect are reported with their replacement", () => {
  const env = {
    PERSISTENCE_PROVIDER: "redis",
    TRACING_SAMPLE_RATIO: "0.5",
    RESULT_WEBHOOK_MAX_ATTEMPTS: "3",
    SUBSCRIPTION_MIN_INTERVAL_SECONDS: "",
  };
  const { notices } = parse({ env });
  assert.deepEqual(
    notices.map((line) => line.split(":")[0]),
    ["PERSISTENCE_PROVIDER", "RESULT_WEBHOOK_MAX_ATTEMPTS", "TRACING_SAMPLE_RATIO"],
  );
  assert.deepEqual(parse({ env: { PERSISTENCE_PROVIDER: "pebble" } }).notices, []);
});

describe("variables for telemetry", () => {
  const otelOf = (env: Record<string, string>) => parse({ env }).config.otel;

  test("OpenTelemetry's variables are used, and ours take precedence", () => {
    const env = {
      OTEL_EXPORTER_OTLP_ENDPOINT: "http://collector:4317",
      OTEL_EXPORTER_OTLP_PROTOCOL: "grpc",
      OTEL_SERVICE_NAME: "tasks",
      OTEL_METRIC_EXPORT_INTERVAL: "15000",
      OTEL_TRACES_EXPORTER: "none",
    };
    const expected = { protocol: "grpc", serviceName: "tasks", metricsSeconds: 15, traces: false };
    assert.deepEqual(otelOf(env), { endpoint: "http://collector:4317", ...expected });
    const own = otelOf({ ...env, QUORUMQ_OTEL_ENDPOINT: "https://other" });
    assert.equal(own.endpoint, "https://other");
    assert.equal(otelOf({ ...env, OTEL_SDK_DISABLED: "true" }).endpoint, "");
  });

  test("codeQ's apply only if tracing is enabled", () => {
    const env = { TRACING_OTLP_ENDPOINT: "jaeger:4317", TRACING_OTLP_INSECURE: "true" };
    assert.equal(otelOf(env).endpoint, "");
    const on = otelOf({ ...env, TRACING_ENABLED: "true" });
    assert.deepEqual([on.endpoint, on.protocol], ["http://jaeger:4317", "grpc"]);
    assert.equal(otelOf({ TRACING_ENABLED: "true" }).endpoint, "https://localhost:4317");
  });

  test("unusable platform-wide values do not prevent startup", () => {
    const env = {
      OTEL_EXPORTER_OTLP_ENDPOINT: "unix:///run/collector",
      OTEL_METRIC_EXPORT_INTERVAL: "99999999",
    };
    const { config, notices } = parse({ env });
    assert.deepEqual([config.otel.endpoint, config.otel.metricsSeconds], ["", 60]);
    assert.deepEqual(
      notices.map((line) => line.split(":")[0]),
      Object.keys(env),
    );
  });

  test("an endpoint must be a URL", () => {
    const env = { QUORUMQ_OTEL_ENDPOINT: "collector:4318" };
    assert.match(problemsOf({ env })[0] ?? "", /otel.endpoint.*http or https URL/);
  });
});
