import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ConfigError } from "../../../../src/server/config/config.ts";
import { loadCredentials } from "../../../../src/server/config/tokens.ts";
import { filesOf, parse, problemsOf, type TestSources } from "./sources.ts";

const three = "n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3=127.0.0.1:7003";
const raft = { RAFT_ENABLED: "true", RAFT_SELF_ID: "n1", RAFT_PEERS: three };
const cluster = { CLUSTER_ENABLED: "true", CLUSTER_SELF_ID: "n1", CLUSTER_NODES: three };
const secret = "a-secret-that-is-long-enough";

function raftOf(count: number): Record<string, string> {
  const peers = Array.from({ length: count }, (_, i) => `n${i + 1}=127.0.0.1:${7001 + i}`);
  return { ...raft, RAFT_PEERS: peers.join(",") };
}

describe("the five modes", () => {
  const modes: readonly (readonly [string, Record<string, string>])[] = [
    ["single node", {}],
    ["single node, sharded", { QUORUMQ_STORAGE_NUM_SHARDS: "256" }],
    ["hash-routed cluster", cluster],
    ["Raft, one node", raftOf(1)],
    ["Raft, three nodes", raft],
    ["Raft, five nodes", raftOf(5)],
    ["Raft, seven nodes, sharded", { ...raftOf(7), QUORUMQ_STORAGE_NUM_SHARDS: "8" }],
    ["Raft, two nodes on purpose", { ...raftOf(2), QUORUMQ_RAFT_ALLOW_EVEN: "true" }],
  ];
  for (const [name, env] of modes) {
    test(`accepts: ${name}`, () => assert.ok(parse({ env }).config));
  }
});

test("tokens without a cluster secret are accepted during an upgrade", () => {
  const env = { ...raft, AUTH_TOKENS_FILE: "t.yaml", QUORUMQ_INSECURE: "true" };
  assert.equal(parse({ env }).config.raft.secret, "");
});

describe("TLS", () => {
  const files = { QUORUMQ_TLS_CERT: "c.pem", QUORUMQ_TLS_KEY: "k.pem" };
  const open = { HOST: "0.0.0.0", AUTH_TOKENS_FILE: "t" };
  const cases: readonly (readonly [string, Record<string, string>, RegExp])[] = [
    [
      "a certificate without its key",
      { QUORUMQ_TLS_CERT: "c.pem" },
      /^tls\.cert, tls\.key: set both/,
    ],
    ["a cluster that trusts no CA", { ...raft, ...files }, /^tls\.ca: must be set in a cluster/],
    [
      "a plaintext address of a port that requires TLS",
      { ...raft, ...files, QUORUMQ_TLS_CA: "ca.pem", RAFT_PEER_HTTP_ADDRS: "n1=http://h:1" },
      /^peers\.http: must use https:\/\/ for n1,/,
    ],
    [
      "certificates of clients that no CA signed",
      { ...files, QUORUMQ_TLS_CLIENTS: "optional" },
      /^tls\.clients: needs tls\.ca/,
    ],
    [
      "both forms without a certificate",
      { QUORUMQ_TLS_MODE: "optional" },
      /^tls\.mode: optional needs/,
    ],
    [
      "new data beyond loopback in plain text",
      open,
      /^tls\.cert: must be set for listeners beyond/,
    ],
  ];
  for (const [name, env, expected] of cases) {
    test(`rejects: ${name}`, () => assert.match(problemsOf({ env })[0] ?? "", expected));
  }

  test("an existing data directory may continue in plaintext, with a warning", () => {
    const { notices } = parse({ env: open, files: { "data/shard-0": "" } });
    assert.match(notices.join(), /plain text/);
  });

  test("tls: off in a file is short for its mode", () => {
    const files = { "q.yaml": "tls: off\n" };
    const { config, notices } = parse({ env: { ...open, QUORUMQ_CONFIG: "q.yaml" }, files });
    assert.deepEqual([config.tls.mode, notices], ["off", []]);
  });
});

describe("rules between keys", () => {
  const all = { HOST: "0.0.0.0", QUORUMQ_TLS: "off" };
  const bind = { RAFT_BIND_ADDR: "10.0.0.1:7000", QUORUMQ_TLS: "off" };
  const spread = { ...raft, RAFT_PEERS: "n1=10.0.0.1:7000,n2=10.0.0.2:7000,n3=10.0.0.3:7000" };
  const cases: readonly (readonly [string, TestSources, RegExp])[] = [
    [
      "both kinds of cluster",
      { env: { ...raft, ...cluster } },
      /^raft\.enabled, hashRouting\.enabled/,
    ],
    [
      "sharded hash-routed cluster",
      { env: { ...cluster, QUORUMQ_STORAGE_NUM_SHARDS: "2" } },
      /^storage\.numShards/,
    ],
    ["5.4-04 self not among peers", { env: { ...raft, RAFT_SELF_ID: "n9" } }, /^raft\.selfId: n9/],
    ["5.4-04 no self", { env: { ...raft, RAFT_SELF_ID: "" } }, /^raft\.selfId: must be set/],
    [
      "self not among cluster nodes",
      { env: { ...cluster, CLUSTER_SELF_ID: "n9" } },
      /^hashRouting\.selfId/,
    ],
    [
      "5.4-05 even peers",
      { env: { ...raftOf(4), RAFT_BOOTSTRAP: "true" } },
      /^raft\.peers: an even number/,
    ],
    ["nine peers", { env: { ...raftOf(9), RAFT_BOOTSTRAP: "true" } }, /^raft\.peers: at most 7/],
    [
      "interval with several voters",
      { env: { ...raft, QUORUMQ_STORAGE_DURABILITY: "interval" } },
      /^storage\.durability/,
    ],
    [
      "5.4-06 election of five heartbeats",
      { env: { RAFT_HEARTBEAT_MS: "60" } },
      /^raft\.electionMs: 300 must be over 5/,
    ],
    ["5.4-07 heartbeat under 10 ms", { env: { RAFT_HEARTBEAT_MS: "9" } }, /^raft\.heartbeatMs/],
    ["5.4-19 HTTP open to all", { env: all }, /^http\.port 0\.0\.0\.0:8080: not loopback/],
    [
      "5.4-19 gRPC open to all",
      { env: { QUORUMQ_TLS: "off", WORKER_STREAM_ADDR: ":9092" } },
      /^grpc\.addr \[::\]:9092/,
    ],
    [
      "5.4-19 metrics open to all",
      { env: { QUORUMQ_TLS: "off", METRICS_ADDR: "[::]:9091" } },
      /^metrics\.addr \[::\]:9091/,
    ],
    [
      "5.4-03 one port twice",
      { env: { PORT: "9092" } },
      /^grpc\.addr: port 9092 is taken by http\.port/,
    ],
    [
      "5.4-03 Raft port taken",
      { env: { ...raftOf(1), PORT: "7000" } },
      /^raft\.bindAddr: port 7000/,
    ],
    ["no secret", { env: { ...raft, ...bind } }, /^raft\.secret: must be set/],
    [
      "no secret where there are tokens",
      { env: { ...raft, AUTH_TOKENS_FILE: "t.yaml" } },
      /^raft\.secret: must be set, to the same value on all nodes/,
    ],
    [
      "no secret where there are codeQ's tokens",
      { env: { ...cluster, WORKER_AUTH_CONFIG: '{"token":"t"}' } },
      /^raft\.secret: must be set, to the same value on all nodes/,
    ],
    [
      "short secret where there are tokens",
      { env: { ...raft, AUTH_TOKENS_FILE: "t.yaml", QUORUMQ_RAFT_SECRET: "short" } },
      /^raft\.secret: .*16/,
    ],
    [
      "short secret",
      { env: { ...raft, ...bind, QUORUMQ_RAFT_SECRET: "short" } },
      /^raft\.secret: .*16/,
    ],
    [
      "short previous secret",
      { env: { QUORUMQ_RAFT_SECRET: "s".repeat(16), QUORUMQ_RAFT_PREVIOUS_SECRET: "short" } },
      /^raft\.previousSecret: .*16/,
    ],
    [
      "previous secret alone",
      { env: { QUORUMQ_RAFT_PREVIOUS_SECRET: "s".repeat(16) } },
      /^raft\.previousSecret: needs raft\.secret/,
    ],
    [
      "previous secret of webhooks alone",
      { env: { QUORUMQ_WEBHOOKS_PREVIOUS_SECRET: "s" } },
      /^webhooks\.previousSecret: needs webhooks\.secret/,
    ],
    [
      "secret of webhooks without padding",
      { env: { QUORUMQ_WEBHOOKS_SECRET: "QbfE2M9cSxCIp1xc/8+CmB1Pe2ZAWTPYkq6uk4V4GQM" } },
      /^webhooks\.secret: must be standard base64 with padding/,
    ],
    [
      "secret of webhooks in base64url",
      { env: { QUORUMQ_WEBHOOKS_SECRET: "whsec_QbfE2M9cSxCIp1xc_8-CmB1Pe2ZAWTPYkq6uk4V4GQM=" } },
      /^webhooks\.secret: must be standard base64 with padding/,
    ],
    [
      "5.4-18 example secret",
      { env: { QUORUMQ_RAFT_SECRET: "changeme" } },
      /^raft\.secret: is a well-known example/,
    ],
    [
      "stranger's URL",
      { env: { ...raft, RAFT_PEER_HTTP_ADDRS: "x=http://h:1" } },
      /^peers\.http: x is not/,
    ],
    [
      "5.4-15 localhost told to others",
      { env: { ...spread, RAFT_PEER_HTTP_ADDRS: "n1=http://localhost:1" } },
      /^peers\.http: n1 at localhost/,
    ],
    [
      "a hash-routed node within others' reach without a secret",
      {
        env: {
          ...cluster,
          CLUSTER_NODES: "n1=10.0.0.1:7000,n2=10.0.0.2:7000",
          QUORUMQ_TLS: "off",
        },
      },
      /^raft\.secret: must be set when hashRouting\.nodes is not loopback/,
    ],
    [
      "a hash-routed node's port taken twice",
      { env: { ...cluster, PORT: three.replace(/^.*?:(\d+).*$/, "$1") } },
      /^hashRouting\.nodes: port \d+ is taken by http\.port/,
    ],
    ["bodies under payloads", { argv: ["--limits.bodyBytes=2048"] }, /^limits\.bodyBytes/],
  ];
  for (const [name, world, line] of cases) {
    test(`rejects: ${name}`, () => {
      const problems = problemsOf(world);
      assert.equal(problems.length, 1, problems.join("\n"));
      assert.match(problems[0] ?? "", line);
    });
  }

  test("the number of peers is checked only at bootstrap", () => {
    const env = { ...raftOf(2), RAFT_BOOTSTRAP: "true" };
    assert.ok(parse({ env, files: { "data/cluster": "" } }).config);
    // A joining node lists the members and itself.
    assert.ok(parse({ env: raftOf(4) }).config);
  });

  test("open listeners are accepted with tokens, or when insecure is set", () => {
    assert.ok(parse({ env: { ...all, AUTH_TOKENS_FILE: "t.yaml" } }).config);
    assert.ok(parse({ env: all, argv: ["--insecure"] }).config);
  });

  test("a Raft listener beyond loopback is accepted with a secret", () => {
    assert.ok(parse({ env: { ...raft, ...bind, QUORUMQ_RAFT_SECRET: secret } }).config);
  });
});

describe("the YAML file", () => {
  const reject = (source: string) =>
    problemsOf({ argv: ["--config=c.yaml"], files: { "c.yaml": source } });

  test("accepts every form of a list of peers", () => {
    const list = "raft:\n  peers: [n1=127.0.0.1:7001, n2=127.0.0.1:7002]\n";
    const text = "raft:\n  peers: n1=127.0.0.1:7001,n2=127.0.0.1:7002\n";
    const peersOf = (source: string) =>
      parse({ argv: ["--config=c.yaml"], files: { "c.yaml": source } }).config.raft.peers;
    assert.deepEqual(peersOf(list), peersOf(text));
    assert.equal(peersOf(list).length, 2);
  });

  test("an empty file is valid and sets nothing", () => {
    assert.ok(parse({ argv: ["--config=c.yaml"], files: { "c.yaml": "# nothing\n" } }).config);
  });

  const cases: readonly (readonly [string, string, RegExp])[] = [
    [
      "5.4-01 unknown group",
      "htp: {port: 1}",
      /^"htp": unknown configuration key \(file c\.yaml\)/,
    ],
    ["5.4-01 unknown key", "http: {prot: 1}", /^"http\.prot": unknown/],
    ["proto key", "__proto__: {port: 1}", /^"__proto__": unknown/],
    ["5.4-02 a list", "- http", /^c\.yaml: must be a map/],
    ["a group that is no map", "http: 8080", /^http: must be a map/],
    ["5.4-02 port as text", 'http: {port: "8080"}', /^http\.port: must be an integer/],
    ["port empty", "http: {port: }", /^http\.port: must be an integer/],
    ["5.4-02 fraction", "http: {port: 80.5}", /^http\.port: must be an integer/],
    ["5.4-02 boolean as text", 'insecure: "true"', /^insecure: must be true or false/],
    ["5.4-02 name as number", "raft: {selfId: 1}", /^raft\.selfId: .*quotes/],
    ["dotted key", "http.port: 1", /^http\.port: write it as nested maps/],
    ["key twice", "http: {port: 1}\nhttp: {port: 2}", /^c\.yaml: not valid YAML at line 2/],
    ["not YAML", "http: [", /^c\.yaml: not valid YAML/],
  ];
  for (const [name, source, line] of cases) {
    test(`rejects: ${name}`, () => {
      const problems = reject(source);
      assert.equal(problems.length, 1, problems.join("\n"));
      assert.match(problems[0] ?? "", line);
    });
  }

  test("rejects aliases that would expand without limit", () => {
    const bomb =
      "a: &a [x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a]\nc: [*b,*b,*b,*b,*b,*b]\n";
    assert.match(reject(bomb).join(), /not usable as YAML/);
  });

  test("5.4-09 rejects a missing file, and a secret in a file that other users can read", () => {
    assert.match(problemsOf({ argv: ["--config=no.yaml"] }).join(), /^config: no\.yaml/);
    const files = { "!c.yaml": `raft: {secret: ${secret}}` };
    assert.match(problemsOf({ argv: ["--config=c.yaml"], files }).join(), /chmod 600/);
  });
});

describe("tokens", () => {
  const long = "0123456789abcdef0123456789abcdef";
  const load = (source: string | null, env: Record<string, string> = {}, name = "t") => {
    const files = source === null ? {} : { [name]: source };
    const { config } = parse({ env: { AUTH_TOKENS_FILE: "t", ...env }, files });
    return loadCredentials(config, filesOf(files)).tokens;
  };
  const rejected = (...args: Parameters<typeof load>): string => {
    try {
      load(...args);
    } catch (error) {
      if (error instanceof ConfigError) return error.problems.join("\n");
      throw error;
    }
    throw new Error("the tokens were accepted");
  };

  const entry = (token: string) => `- {token: "${token}", subject: s, roles: [producer]}\n`;

  test("include the operator's token, which adds no tenant and does not close an open node", () => {
    const env = { QUORUMQ_AUTH_OPERATOR_TOKEN: "o" };
    const [, added] = load("- {token: a, subject: s, tenantId: acme, roles: [admin]}", env);
    assert.deepEqual([added?.tenant, added?.roles], ["acme", ["operator"]]);
    assert.deepEqual(load(null, { ...env, AUTH_TOKENS_FILE: "" }), []);
  });

  test("come from a YAML or JSON list and from codeQ's two variables", () => {
    const env = { PRODUCER_AUTH_CONFIG: '{"token":"p"}', WORKER_AUTH_CONFIG: '{"token":"w"}' };
    const tokens = load(entry("a"), env);
    assert.deepEqual(
      tokens.map((token) => [token.subject, token.roles.join()]),
      [
        ["producer", "producer"],
        ["worker", "worker"],
        ["s", "producer"],
      ],
    );
    assert.equal(
      load('[{"token": "t", "subject": "json", "roles": ["worker"]}]')[0]?.subject,
      "json",
    );
  });

  test("5.4-17 rejects a file that is missing, readable by others, empty or not a list", () => {
    assert.match(rejected(null), /^auth\.tokensFile: t: t: no such file/);
    assert.match(rejected(entry("a"), {}, "!t"), /^auth\.tokensFile: t: is open to every user/);
    assert.match(rejected(""), /must be a list of at least one/);
    assert.match(rejected("[]"), /must be a list of at least one/);
    assert.match(rejected("token: a"), /must be a list/);
    assert.match(rejected("- a"), /tokens\[0\] must be an object/);
    assert.match(rejected("- ["), /^auth\.tokensFile: t: not valid YAML/);
  });

  test("issuers of signed tokens come from a file and from codeQ's providers", () => {
    const jwks = { jwksUrl: "https://a/keys", issuer: "https://a", audience: "queue" };
    const providers = [
      { type: "jwks", config: jwks },
      { type: "static", config: { token: long } },
    ];
    const env = {
      QUORUMQ_AUTH_ISSUERS_FILE: "i",
      PRODUCER_AUTH_PROVIDER: "multi",
      PRODUCER_AUTH_CONFIG: JSON.stringify({ providers }),
      WORKER_JWKS_URL: "https://w/keys",
      WORKER_ISSUER: "w",
      WORKER_AUDIENCE: "queue",
    };
    const files = { i: "- {issuer: https://b, audience: [x], roles: [worker]}" };
    const { config } = parse({ env, files });
    const { tokens, issuers = [] } = loadCredentials(config, filesOf(files));
    assert.deepEqual(
      issuers.map(({ issuer, keys }) => [issuer, keys.url]),
      [
        ["https://a", "https://a/keys"],
        ["w", "https://w/keys"],
        ["https://b", null],
      ],
    );
    assert.deepEqual(
      tokens.map(({ roles }) => roles),
      [["producer"]],
    );
    const bare = parse({ env: { PRODUCER_AUTH_PROVIDER: "jwks" } }).config;
    assert.throws(() => loadCredentials(bare, filesOf({})), /auth\.producerConfig: must be set/);
  });

  test("the problems of every source are listed", () => {
    const env = { PRODUCER_AUTH_CONFIG: "{}", WORKER_AUTH_CONFIG: "{}" };
    assert.equal(rejected("[]", env).split("\n").length, 3);
    assert.match(rejected("[]", env), /^auth\.producerConfig\.token must be/);
  });

  test("5.4-17 a token under 32 bytes is allowed on loopback only, an empty one never", () => {
    assert.equal(load(entry("short")).length, 1);
    assert.match(rejected(entry("")), /tokens\[0\]\.token must be/);
    assert.match(
      rejected(entry("short"), { HOST: "0.0.0.0", QUORUMQ_TLS: "off" }),
      /tokens\[0\]\.token must have at least 32/,
    );
    assert.equal(load(entry(long), { HOST: "0.0.0.0", QUORUMQ_TLS: "off" }).length, 1);
  });
});
