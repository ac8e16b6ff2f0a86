/**
 * Import rules, checked by `npm run check:imports`. Imports point downwards:
 *
 *   node → features → edge → router → shard → queue, raft, storage, transport → base
 *
 * Type-only imports count too. Paths are regular expressions that match the start of a path in src.
 */

/** The schemas of the HTTP API. Clients know them only through api/generated/. */
const schemas = ["common/api/schemas/", "server/features/[^/]+/[a-z-]*schema\\.ts"];
const edge = ["common/api/", "server/auth/", "server/router/"];
const belowFeatures = "(common|engine|server)/(?!node/|features/)";

/**
 * What each folder may import besides itself and base/: other `src` paths, Node's `core` modules
 * (all of them if absent), and the `npm` packages that are not listed in `adapters`.
 */
const layers = {
  "common/base": { core: [] },
  "engine/raft": { core: [] },
  "engine/queue": { core: [] },
  "engine/storage": { core: ["fs", "fs/promises", "path", "zlib"] },
  "engine/transport": { core: ["events", "net", "tls", "crypto"] },
  "engine/shard": { src: ["engine/raft/", "engine/queue/", "engine/storage/", "engine/transport/"], core: [] },
  "server/router": {
    src: [
      "engine/shard/(queries/|shard-port|grants|proposer)",
      "engine/queue/(command|command-codec|registry|commands/settle-groups|state/task-(record|exceptions))\\.ts",
      "engine/transport/transport\\.ts",
      // The admission step reads what commands declare, and what the state is charged.
      "engine/queue/(module|footprint|pools|commands/create|state/queue|state/state)\\.ts",
      "engine/storage/free-space\\.ts",
      // The delivery job reads whether the settings log is empty.
      "engine/queue/commands/settings-log\\.ts",
    ],
    core: ["buffer", "crypto"],
  },
  "server/auth": { core: ["crypto", "tls"], npm: ["jose"] },
  "common/api": { core: ["buffer", "crypto"], npm: ["typebox"] },
  "server/edge/http": {
    src: edge,
    core: ["buffer", "http", "net", "stream", "tls"],
    npm: ["@fastify/ajv-compiler", "fastify", "typebox"],
  },
  "server/edge/grpc": { src: edge, core: ["events", "net"], npm: ["@grpc/grpc-js", "@grpc/proto-loader"] },
  "common/platform": { npm: ["@opentelemetry/api"] },
  "server/config": { src: ["server/auth/", "common/platform/", "engine/storage/(kv|node-files|store-directory)\\.ts"] },
  "server/cluster": {
    src: [
      "common/platform/",
      "engine/(shard|storage|transport)/",
      "server/(config|edge/grpc|router)/",
      "server/ops/(backup|recover)/",
      // Placement compares the membership of a group with its assignment.
      "engine/raft/(types|conf-change)\\.ts",
    ],
  },
  "server/monitoring": {
    src: [
      "common/platform/",
      "engine/(queue|shard|storage|transport)/",
      "server/(cluster|config|edge/grpc|router)/",
    ],
  },
  // Offline tools open a store the way a node does, with the modules of all features.
  "server/ops": {
    src: [
      belowFeatures,
      "server/node/(features|node-tls|open-replica)\\.ts",
      "server/features/((ordering|unique)/queries|schedules/state)\\.ts",
      "server/features/transactions/(ranks|section-queries)\\.ts",
    ],
  },
  "server/features": { src: [belowFeatures], core: ["crypto", "net"], npm: ["fastify", "typebox"] },
  "server/node": { src: ["(common|engine|server)/"] },
  clients: { src: ["common/api/(?!schemas/)"], npm: ["bullmq", "@grpc/grpc-js", "@opentelemetry/api", "@standard-schema/spec", "eventsource-parser"] },
  // The examples import the published package.
  examples: {},
  // Runs a node and its clients in one process.
  testing: { src: ["(?!cli/|dashboard/|main)"], npm: ["fastify"] },
  cli: {
    src: ["common/api/(?!schemas/)", "clients/", "common/platform/object-store/", "common/platform/(directories|package|system)\\.ts"],
    npm: ["commander", "@bomb.sh/tab"],
  },
  // Runs in a browser, as a client of the public HTTP API.
  dashboard: {
    src: ["common/api/generated/types\\.ts"],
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
  "server/auth/sign-in.ts": ["oauth4webapi"],
  "cli/commands/certs.ts": ["@peculiar/x509", "reflect-metadata"],
  "(cli/commands/relay|testing/remote).ts": ["pg"],
  "cli/commands/top.ts": ["log-update"],
  "cli/import/redis.ts": ["ioredis"],
  "cli/output.ts": ["cli-table3"],
  "cli/progress.ts": ["cli-progress"],
  "server/config/sources.ts": ["yaml"],
  "server/features/schedules/calendar/local-times.ts": ["croner"],
  "server/features/schedules/calendar/zone-rules-file.ts": ["moment-timezone"],
  "common/platform/object-store/object-store.ts": ["aws4fetch"],
  "server/ops/backup/archive.ts": ["tar-stream"],
  "common/platform/exposition-data.ts": ["@opentelemetry/sdk-metrics"],
  "common/platform/logger.ts": ["pino"],
  "common/platform/metrics.ts": ["prom-client"],
  "common/platform/native-crc32c.ts": ["@node-rs/crc32"],
  "common/platform/telemetry.ts": [
    "@opentelemetry/exporter-metrics-otlp-grpc",
    "@opentelemetry/exporter-metrics-otlp-proto",
    "@opentelemetry/exporter-trace-otlp-grpc",
    "@opentelemetry/exporter-trace-otlp-proto",
    "@opentelemetry/resources",
    "@opentelemetry/sdk-trace",
  ],
  "engine/storage/level/level-kv.ts": ["classic-level"],
};

/** The other features that a feature may import. */
const featureDependencies = {
  // A breaker is stored in its queue's limiter, which consults it at each claim.
  breakers: ["limits"],
  limits: ["breakers"],
  // A definition declares limits and schedules.
  definitions: ["limits", "schedules"],
  // One metric counts the rejected fencing tokens of both.
  ownership: ["elections"],
  // A step can wait for a batch, and its child can be unique.
  steps: ["batches", "unique"],
  // A topic's maximum number of consumers is a limit.
  topics: ["limits"],
};

/** The files of a feature that run outside the state machine. All others are pure. */
const impureFeatureFiles = [
  "server/features/[^/]+\\.ts",
  "server/features/[^/]+/(index|queries|service|jobs|health|metrics|schema|[^/]*routes)\\.ts",
  "server/features/limits/(demand-job|recount|allocation/(key-allocator|planner))\\.ts",
  "server/features/transactions/[^/]+-(queries|schema)\\.ts",
  "server/features/[^/]+/settings-rules\\.ts",
  "server/features/batches/reconcile\\.ts",
  "server/features/definitions/apply\\.ts",
  "server/features/placement/(admin|moves|report|recovery-(report|schema))\\.ts",
  "server/features/unique/creates\\.ts",
  "server/features/steps/(items|json)\\.ts",
  "server/features/transactions/(calls|section-scan|request|submission)\\.ts",
  "server/features/(schedules/calendar/|webhooks/delivery/)",
];

const inSrc = (...paths) => paths.map((path) => `^src/${path}`);
const packagePaths = (names) => names.map((name) => `(^|/)node_modules/(@types/)?${name}/`);
const rule = (name, from, to) => ({ name, severity: "error", from, to });

/** Returns the rules that limit a folder to its entry in `layers`. */
function layerRules([folder, { src = [], core, npm = [] }]) {
  const from = { path: inSrc(`${folder}/`) };
  const allowed = inSrc("common/base/", `${folder}/`, ...src);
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
  const own = inSrc(`server/features/(${["$1", ...allowed].join("|")})/`);
  return rule("undeclared-feature-dependency", from, { path: "^src/server/features/[^/]+/", pathNot: own });
}

const dependentFeatures = inSrc(`server/features/(${Object.keys(featureDependencies).join("|")})/`);
const pureFeatureFiles = { path: "^src/server/features/", pathNot: inSrc(...impureFeatureFiles) };

module.exports = {
  forbidden: [
    ...Object.entries(layers).flatMap(layerRules),
    ...Object.entries(adapters).map(([file, names]) =>
      restrict("package-outside-its-adapter", packagePaths(names), [file]),
    ),

    featureRule({ path: "^src/server/features/([^/]+)/", pathNot: dependentFeatures }, []),
    ...Object.entries(featureDependencies).map(([name, allowed]) =>
      featureRule({ path: `^src/server/features/(${name})/` }, allowed),
    ),
    rule("state-and-commands-are-pure", pureFeatureFiles, {
      pathNot: inSrc("common/base/", "engine/queue/", "server/features/"),
    }),
    rule("state-and-commands-are-pure", pureFeatureFiles, { path: inSrc(...impureFeatureFiles) }),
    rule(
      "schemas-are-portable",
      { path: inSrc(...schemas) },
      { path: "^src/", pathNot: inSrc("common/base/", "common/api/", "server/features/[^/]+/constants\\.ts", ...schemas) },
    ),
    rule(
      "node-knows-features-through-the-list",
      { path: "^src/server/node/", pathNot: "^src/server/node/features\\.ts" },
      { path: "^src/server/features/[^/]+/" },
    ),

    restrict(
      "shard-internals",
      inSrc("engine/shard/(shard|record-reader|applier|replication/(consensus|membership))\\.ts"),
      ["engine/shard/"],
    ),
    restrict("storage-engine-internals", inSrc("engine/storage/level/"), [
      "engine/storage/(level/|default-engine\\.ts)",
    ]),
    rule(
      "transport-opens-sockets-in-one-file",
      { path: "^src/engine/transport/", pathNot: "^src/engine/transport/sockets\\.ts" },
      { path: "^(node:)?net$" },
    ),
    rule(
      "main-only-starts-commands",
      { path: "^src/main\\.cts" },
      { pathNot: [...inSrc("server/(node|config|ops)/", "common/platform/", "cli/", "testing/remote\\.ts"), "^(node:)?process$"] },
    ),
    rule("nothing-imports-main", {}, { path: "^src/main" }),
    rule(
      "examples-use-the-published-package",
      { path: "^src/examples/scripts/" },
      { path: "^(src|node_modules)/", pathNot: "^src/examples/scripts/" },
    ),
    restrict("folder-missing-from-layers", ".", [`(${Object.keys(layers).join("|")})/`, "main"]),
    rule(
      "simulator-does-no-io",
      // These files ask git for the commit, start the simulator, or give whole nodes their routes.
      { path: "^test/sim/", pathNot: "^test/sim/((cluster/)?main|commit-number|seeds|nodes/(node-cluster|any-node\\.test))\\.ts$" },
      { path: ["^src/(main|common/platform|server/edge)", "^(node:)?(fs|net|http|timers|child_process)"] },
    ),
    rule("src-does-not-import-tests", { path: "^src/" }, { path: "^(test|bench)/" }),
    // `npm test` and `npm start` run with the root package alone.
    rule("only-integration-tests-import-tools", { pathNot: "^(\\.ci/|test/(integration/|check-imports))" }, { path: "^\\.ci/" }),
    rule("no-cycles", {}, { circular: true }),
    // The dashboard loads early.ts as a separate script, the build selects the files in clients/typescript/web,
    // and the examples import only the package.
    rule("no-orphans", { orphan: true, path: "^src/", pathNot: "^src/(dashboard/early\\.ts|clients/typescript/web/|examples/)" }, {}),
    // The packages of bench/ may be absent. Its own type check resolves its imports.
    rule("resolvable", { pathNot: "^bench/" }, { couldNotResolve: true }),
  ],
  options: {
    parser: "swc",
    doNotFollow: { path: "node_modules" },
    // The examples import the package by name, which only resolves after a build.
    exclude: { path: "^(dist|data)/|^quorumq(-server)?($|/)" },
    enhancedResolveOptions: {
      exportsFields: ["exports"],
      conditionNames: ["import", "node", "types"],
    },
  },
};
