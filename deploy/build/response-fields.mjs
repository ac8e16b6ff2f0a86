/**
 * Generates src/client/http/response-fields.json, the table from which the SDK decodes responses.
 *
 *   tsx deploy/build/response-fields.mjs           writes the table
 *   tsx deploy/build/response-fields.mjs --check   fails if the table is out of date
 *
 * Each record type in `Responses` (src/client/http/decode.ts) is matched field by field against the
 * server's response schema. A field that the schema lacks, or that has another type there, is an
 * error. The table is committed, so that the SDK needs neither the schemas nor TypeBox at run time.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import ts from "typescript-api";

const root = fileURLToPath(new URL("../..", import.meta.url));
const decoderPath = join(root, "src/client/http/decode.ts");
const tablePath = join(root, "src/client/http/response-fields.json");

/** Wire names of record fields, besides the same name in camelCase or snake_case. */
const wireNames = {
  count: ["redriven", "replayed", "purged", "deleted"],
  leaderHttp: ["leaderHTTPAddr"],
  shard: ["shardIdx"],
  tenant: ["tenantId"],
};

/** Fields that the schemas require but that earlier releases of the server may omit. */
const missingInOlderServers = new Set([
  "clusterId",
  "featureLevel",
  "heldBackBy",
  "leader",
  "timeZones",
  "value",
  "waiting",
]);

/** Fields that are optional in the shared task schema but present whenever a record needs them. */
const alwaysSent = new Set(["leaseToken", "leaseUntil"]);

/** Fields that the SDK adds itself, and the wire field after which each one is placed. */
const addedBySdk = { payloadText: "payload", resultText: "result", cluster: null };

const schemas = await importSchemas();

/** Responses whose schema is not named `<response>Schema`. */
const schemaOverrides = {
  assignment: schemas.assignmentsSchema.properties.members.items,
  campaignResult: schemas.campaignResultsSchema.properties.elections.items,
  changedElection: schemas.changedElectionsSchema.properties.elections.items,
  changedMember: schemas.changedMembersSchema.properties.members.items,
  claimedTask: schemas.taskSchema,
  createdBatch: schemas.batchSchema,
  createdTask: schemas.taskSchema,
  history: schemas.loadHistorySchema,
  taskUpdate: schemas.taskSchema,
  workerList: schemas.workersSchema,
};

const { checker, responses } = loadResponseTypes();
const table = buildTable();
if (process.argv.includes("--check")) {
  const stale = "src/client/http/response-fields.json is out of date; run `npm run generate`";
  assert.deepEqual(JSON.parse(readFileSync(tablePath, "utf8")), table, stale);
} else {
  writeFileSync(tablePath, JSON.stringify(table));
  execFileSync(join(root, "node_modules/.bin/biome"), ["format", "--write", tablePath]);
}

async function importSchemas() {
  const under = (folder) => readdirSync(join(root, folder)).map((name) => join(root, folder, name));
  const features = under("src/features").map((folder) => join(folder, "schema.ts"));
  const files = [...under("src/api/schemas"), ...features.filter(existsSync)];
  const modules = await Promise.all(files.map((file) => import(pathToFileURL(file))));
  return Object.assign({}, ...modules);
}

function loadResponseTypes() {
  const program = ts.createProgram([decoderPath], {
    strict: true,
    module: ts.ModuleKind.NodeNext,
    lib: ["lib.es2023.d.ts"],
    types: [],
  });
  const checker = program.getTypeChecker();
  const exported = checker.getExportsOfModule(
    checker.getSymbolAtLocation(program.getSourceFile(decoderPath)),
  );
  const type = checker.getDeclaredTypeOfSymbol(exported.find(({ name }) => name === "Responses"));
  return { checker, responses: type.getProperties() };
}

/** Returns the rules of each record by name. A nested record is named after its first use. */
function buildTable() {
  const trees = responses.map((symbol) => {
    const schema = schemaOverrides[symbol.name] ?? schemas[`${symbol.name}Schema`];
    assert.ok(schema, `no schema for the response ${symbol.name}`);
    return [symbol.name, rulesOf(checker.getTypeOfSymbol(symbol), schema, symbol.name)];
  });
  const names = new Map(trees.map(([name, rules]) => [JSON.stringify(rules), name]));
  const table = {};
  const flatten = (name, rules) => {
    table[name] = rules.map((rule) => {
      if (typeof rule.type === "string") return rule;
      const key = JSON.stringify(rule.type);
      if (!names.has(key)) {
        names.set(key, `${name}.${rule.name}`);
        flatten(names.get(key), rule.type);
      }
      return { ...rule, type: names.get(key) };
    });
  };
  for (const [name, rules] of trees) flatten(name, rules);
  return JSON.parse(JSON.stringify(table));
}

/** Returns the rules for a record type, in the order of its schema. */
function rulesOf(type, schema, path) {
  const order = Object.keys(schema.properties ?? {});
  const rules = type.getProperties().flatMap((symbol) => {
    const { name } = symbol;
    if (!Object.hasOwn(addedBySdk, name)) return [ruleOf(symbol, schema, `${path}.${name}`)];
    return addedBySdk[name] === null ? [] : [{ name, type: "string", absent: "undefined" }];
  });
  const rank = ({ name, wire }) => order.indexOf(addedBySdk[name] ?? wire ?? name);
  return rules.sort((a, b) => rank(a) - rank(b));
}

function ruleOf(symbol, { properties, required = [] }, path) {
  const { name } = symbol;
  const snakeCase = name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
  const candidates = [...(wireNames[name] ?? []), snakeCase, name];
  // A schema without properties describes a free-form object, so there is nothing to check.
  const isOpaque = properties === undefined;
  const wire = isOpaque
    ? (wireNames[name]?.[0] ?? name)
    : candidates.findLast((one) => one in properties);
  assert.ok(wire, `${path} is not in the schema`);
  const declared = checker.getTypeOfSymbol(symbol);
  const field = properties?.[wire] ?? {};
  const shape = shapeOf(declared, field.anyOf?.find(({ type }) => type !== "null") ?? field, path);
  const rule = { name, wire: wire === name ? undefined : wire, ...shape };
  const allows = (flag) => membersOf(declared).some(({ flags }) => flags & flag);

  if (symbol.flags & ts.SymbolFlags.Optional) {
    return { name, wire: rule.wire, type: "any", absent: "omit" };
  }
  if (allows(ts.TypeFlags.Undefined | ts.TypeFlags.Unknown))
    return { ...rule, absent: "undefined" };
  if (allows(ts.TypeFlags.Null)) return { ...rule, absent: "default", value: null };
  const isSent = isOpaque || required.includes(wire) || alwaysSent.has(name);
  if (isSent && shape.type !== "boolean" && !missingInOlderServers.has(name)) {
    return { ...rule, absent: "error" };
  }
  const zeros = { string: "", number: 0, digits: 0, boolean: false };
  return { ...rule, absent: "default", value: shape.container ? undefined : zeros[shape.type] };
}

/** Returns the `type` and `container` of a rule, after checking the type against its schema. */
function shapeOf(declared, schema, path) {
  if (declared.flags & ts.TypeFlags.Unknown) return { type: "any" };
  const type = checker.getNonNullableType(declared);
  const members = membersOf(type);
  const is = (flag) => members.every(({ flags }) => flags & flag);
  const expect = (...types) =>
    assert.ok(
      [undefined, ...types].includes(schema.type),
      `${path} has another type in the schema`,
    );

  if (is(ts.TypeFlags.BooleanLike)) {
    expect("boolean");
    return { type: "boolean" };
  }
  if (is(ts.TypeFlags.NumberLike)) {
    expect("number", "integer", "string");
    return { type: schema.type === "string" ? "digits" : "number" };
  }
  if (is(ts.TypeFlags.StringLike)) {
    expect("string");
    for (const value of is(ts.TypeFlags.StringLiteral) ? (schema.enum ?? []) : []) {
      assert.ok(
        members.some((member) => member.value === value),
        `${path} lacks "${value}"`,
      );
    }
    return { type: "string" };
  }
  if (is(ts.TypeFlags.NumberLiteral | ts.TypeFlags.StringLiteral)) return { type: "any" };
  if (checker.isArrayType(type)) {
    expect("array");
    const [item] = checker.getTypeArguments(type);
    const inner = shapeOf(item, schema.items, path);
    return { type: inner.container ? "any" : inner.type, container: "array" };
  }
  expect("object");
  const value = type.getStringIndexType();
  if (value !== undefined) return { type: shapeOf(value, {}, path).type, container: "map" };
  return { type: rulesOf(type, schema, path) };
}

function membersOf(type) {
  return type.isUnion() ? type.types : [type];
}
