/**
 * Import rules, checked by `npm run check:imports`. Imports point downwards:
 *
 *   node → features → edge → router → shard → queue, raft, storage, transport → base
 *
 * Type-only imports count too. Paths are regular expressions that match the start of a path in src.
 */

/** The schemas of the HTTP API. Clients know them only through api/generated/. */
const schemas = ["api/schemas/", "features/[^/]+/[a-z-]*schema\\.ts"];
const edge = ["api/", "auth/", "router/"];
const belowFeatures = "(?!node/|features/|client/|testing/|cli/|dashboard/|main)";

/**
 * What each folder may import besides itself and base/: other `src` paths, Node's `core` modules
 * (all of them if absent), and the `npm` packages that are not listed in `adapters`.
 */
const layers = {
  base: { core: [] },
  raft: { core: [] },
  queue: { core: [] },
  storage: { core: ["fs", "fs/promises", "path", "zlib"] },
  transport: { core: ["events", "net", "tls", "crypto"] },
  shard: { src: ["raft/", "queue/", "storage/", "transport/"], core: [] },
  router: {
    src: [
      "shard/(queries/|shard-port|grants|proposer)",
      "queue/(command|command-codec|registry|commands/settle-groups|state/task-(record|exceptions))\\.ts",
      "transport/transport\\.ts",
      // The admission step reads what commands declare, and what the state is charged.
      "queue/(module|footprint|pools|commands/create|state/queue|state/state)\\.ts",
      "storage/free-space\\.ts",
      // The delivery job reads whether the settings log is empty.
      "queue/commands/settings-log\\.ts",
    ],
    core: ["buffer", "crypto"],
  },
  auth: { core: ["crypto", "tls"], npm: ["jose"] },
  api: { core: ["buffer", "crypto"], npm: ["typebox"] },
  "edge/http": {
    src: edge,
    core: ["buffer", "http", "net", "stream", "tls"],
    npm: ["@fastify/ajv-compiler", "fastify", "typebox"],
  },
  "edge/grpc": { src: edge, core: ["events", "net"], npm: ["@grpc/grpc-js", "@grpc/proto-loader"] },
  platform: { npm: ["@opentelemetry/api"] },
  "object-store": { src: ["platform/outbound\\.ts"] },
  config: { src: ["auth/", "platform/", "storage/(kv|node-files|store-directory)\\.ts"] },
  cluster: {
    src: [
      "(config|edge/grpc|platform|router|shard|storage|transport)/",
      "ops/(backup|recover)/",
      // Placement compares the membership of a group with its assignment.
      "raft/(types|conf-change)\\.ts",
    ],
  },
  monitoring: {
    src: [
      "(cluster|config|edge/grpc|platform|queue|router|shard|storage|transport)/",
    ],
  },
  // Offline tools open a store the way a node does, with the modules of all features.
  ops: {
    src: [
      belowFeatures,
      "node/(features|node-tls|open-replica)\\.ts",
      "features/ordering/queries\\.ts",
      "features/transactions/(ranks|section-queries)\\.ts",
    ],
  },
  features: { src: [belowFeatures], core: ["crypto", "net"], npm: ["fastify", "typebox"] },
  node: { src: ["(?!client/|testing/|cli/|dashboard/|main)"] },
  client: { src: ["api/(?!schemas/)"], npm: ["bullmq", "@grpc/grpc-js", "@opentelemetry/api", "@standard-schema/spec", "eventsource-parser"] },
  // Runs a node and its clients in one process.
  testing: { src: ["(?!cli/|dashboard/|main)"], npm: ["fastify"] },
  cli: {
    src: ["api/(?!schemas/)", "client/", "object-store/", "platform/(directories|package|system)\\.ts"],
    npm: ["commander", "@bomb.sh/tab"],
  },
  // Runs in a browser, as a client of the public HTTP API.
  dashboard: {
    src: ["api/generated/types\\.ts"],
    core: [],
    npm: [
      "@preact/signals",
      "@tanstack/preact-table",
      "@tanstack/virtual-core",
      "eventsource-parser",
      "lucide-preact",
      "preact",
      "uplot",
    ],
  },
};

/** Packages that only one file may import, by that file. */
const adapters = {
  "auth/sign-in.ts": ["oauth4webapi"],
  "cli/commands/certs.ts": ["@peculiar/x509", "reflect-metadata"],
  "cli/commands/top.ts": ["log-update"],
  "cli/import/redis.ts": ["ioredis"],
  "cli/output.ts": ["cli-table3"],
  "cli/progress.ts": ["cli-progress"],
  "config/sources.ts": ["yaml"],
  "features/schedules/calendar/local-times.ts": ["croner"],
  "features/schedules/calendar/zone-rules-file.ts": ["moment-timezone"],
  "object-store/object-store.ts": ["aws4fetch"],
  "ops/backup/archive.ts": ["tar-stream"],
  "platform/exposition-data.ts": ["@opentelemetry/sdk-metrics"],
  "platform/logger.ts": ["pino"],
  "platform/metrics.ts": ["prom-client"],
  "platform/native-crc32c.ts": ["@node-rs/crc32"],
  "platform/telemetry.ts": [
    "@opentelemetry/exporter-metrics-otlp-grpc",
    "@opentelemetry/exporter-metrics-otlp-proto",
    "@opentelemetry/exporter-trace-otlp-grpc",
    "@opentelemetry/exporter-trace-otlp-proto",
    "@opentelemetry/resources",
    "@opentelemetry/sdk-trace",
  ],
  "storage/level/level-kv.ts": ["classic-level"],
};

/** The other features that a feature may import. */
const featureDependencies = {
  // A breaker is stored in its queue's limiter, which consults it at each claim.
  breakers: ["limits"],
  limits: ["breakers"],
  // One metric counts the rejected fencing tokens of both.
  ownership: ["elections"],
  // A topic's maximum number of consumers is a limit.
  topics: ["limits"],
};

/** The files of a feature that run outside the state machine. All others are pure. */
const impureFeatureFiles = [
  "features/[^/]+\\.ts",
  "features/[^/]+/(index|queries|service|jobs|metrics|schema|[^/]*routes)\\.ts",
  "features/limits/(demand-job|allocation/(key-allocator|planner))\\.ts",
  "features/transactions/([^/]+-(queries|schema)|settings-rules)\\.ts",
  "features/batches/reconcile\\.ts",
  "features/placement/(admin|report)\\.ts",
  "features/steps/(items|json)\\.ts",
  "features/transactions/(calls|section-scan|request|submission)\\.ts",
  "features/(schedules/calendar/|webhooks/delivery/)",
];

const inSrc = (...paths) => paths.map((path) => `^src/${path}`);
const packagePaths = (names) => names.map((name) => `(^|/)node_modules/(@types/)?${name}/`);
const rule = (name, from, to) => ({ name, severity: "error", from, to });

/** Returns the rules that limit a folder to its entry in `layers`. */
function layerRules([folder, { src = [], core, npm = [] }]) {
  const from = { path: inSrc(`${folder}/`) };
  const allowed = inSrc("base/", `${folder}/`, ...src);
  const packages = packagePaths([...npm, ...Object.values(adapters).flat()]);
  const rules = [
    rule(`${folder}-layer`, from, { path: "^src/", pathNot: allowed }),
    rule(`${folder}-packages`, from, { path: "node_modules/", pathNot: packages }),
  ];
  if (core === undefined) return rules;
  const pathNot = `^(node:)?(${core.join("|")})$`;
  return [...rules, rule(`${folder}-node-modules`, from, { dependencyTypes: ["core"], pathNot })];
}

/** Returns a rule that only the `importers` may import the `targets`. */
function restrict(name, targets, importers) {
  return rule(name, { path: "^src/", pathNot: inSrc(...importers) }, { path: targets });
}

/** Returns a rule that the features which `from` matches import no others than `allowed`. */
function featureRule(from, allowed) {
  const own = inSrc(`features/(${["$1", ...allowed].join("|")})/`);
  return rule("undeclared-feature-dependency", from, { path: "^src/features/[^/]+/", pathNot: own });
}

const dependentFeatures = inSrc(`features/(${Object.keys(featureDependencies).join("|")})/`);
const pureFeatureFiles = { path: "^src/features/", pathNot: inSrc(...impureFeatureFiles) };

module.exports = {
  forbidden: [
    ...Object.entries(layers).flatMap(layerRules),
    ...Object.entries(adapters).map(([file, names]) =>
      restrict("package-outside-its-adapter", packagePaths(names), [file]),
    ),

    featureRule({ path: "^src/features/([^/]+)/", pathNot: dependentFeatures }, []),
    ...Object.entries(featureDependencies).map(([name, allowed]) =>
      featureRule({ path: `^src/features/(${name})/` }, allowed),
    ),
    rule("state-and-commands-are-pure", pureFeatureFiles, {
      pathNot: inSrc("base/", "queue/", "features/"),
    }),
    rule("state-and-commands-are-pure", pureFeatureFiles, { path: inSrc(...impureFeatureFiles) }),
    rule(
      "schemas-are-portable",
      { path: inSrc(...schemas) },
      { path: "^src/", pathNot: inSrc("base/", "api/", ...schemas) },
    ),
    rule(
      "node-knows-features-through-the-list",
      { path: "^src/node/", pathNot: "^src/node/features\\.ts" },
      { path: "^src/features/[^/]+/" },
    ),

    restrict(
      "shard-internals",
      inSrc("shard/(shard|record-reader|applier|replication/(consensus|membership))\\.ts"),
      ["shard/"],
    ),
    restrict("storage-engine-internals", inSrc("storage/level/"), [
      "storage/(level/|default-engine\\.ts)",
    ]),
    rule(
      "transport-opens-sockets-in-one-file",
      { path: "^src/transport/", pathNot: "^src/transport/sockets\\.ts" },
      { path: "^(node:)?net$" },
    ),
    rule(
      "main-only-starts-commands",
      { path: "^src/main\\.cts" },
      { pathNot: [...inSrc("(node|platform|cli|config|ops)/"), "^(node:)?process$"] },
    ),
    rule("nothing-imports-main", {}, { path: "^src/main" }),
    rule(
      "examples-use-the-published-package",
      { path: "^src/client/examples/" },
      { path: "^(src|node_modules)/", pathNot: "^src/client/examples/" },
    ),
    restrict("folder-missing-from-layers", ".", [`(${Object.keys(layers).join("|")})/`, "main"]),
    rule(
      "simulator-does-no-io",
      // These files ask git for the commit, or start the simulator.
      { path: "^test/sim/", pathNot: "^test/sim/((cluster/)?main|commit-number|seeds)\\.ts$" },
      { path: ["^src/(main|platform|edge)", "^(node:)?(fs|net|http|timers|child_process)"] },
    ),
    rule("src-does-not-import-tests", { path: "^src/" }, { path: "^(test|bench)/" }),
    rule("no-cycles", {}, { circular: true }),
    // The dashboard loads early.ts as a separate script, the build selects the files in client/web,
    // and the examples import only the package.
    rule("no-orphans", { orphan: true, path: "^src/", pathNot: "^src/(dashboard/early\\.ts|client/(web|examples)/)" }, {}),
    // The packages of bench/ may be absent. Its own type check resolves its imports.
    rule("resolvable", { pathNot: "^bench/" }, { couldNotResolve: true }),
  ],
  options: {
    parser: "swc",
    doNotFollow: { path: "node_modules" },
    // The examples import the package by name, which only resolves after a build.
    exclude: { path: "^(dist|data)/|^quorumq$" },
    enhancedResolveOptions: {
      exportsFields: ["exports"],
      conditionNames: ["import", "node", "types"],
    },
  },
};
