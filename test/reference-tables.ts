/**
 * Generates the tables of routes, settings and metrics in src/docs/reference from their declarations.
 * `npm run docs:tables` writes them, and reference-tables.test.ts fails if one is stale.
 *
 * A table stands between the lines `<!-- generated: NAME … -->` and `<!-- end -->`. With several
 * names, it has the rows of each.
 */
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { createOutbox } from "../src/clients/typescript/outbox/outbox.ts";
import { createMetrics, type MetricsRegistry } from "../src/common/platform/metrics.ts";
import { createClock, createRandom, createTimers } from "../src/common/platform/system.ts";
import { parseConfig } from "../src/server/config/config.ts";
import { configKeyNames, definitionOf, envName } from "../src/server/config/keys.ts";
import { createSystemFiles } from "../src/server/config/system-files.ts";
import { type HttpRoute, pathsOf } from "../src/server/edge/http/route.ts";
import { allRoutes } from "../src/server/edge/http/routes/index.ts";
import { features } from "../src/server/node/features.ts";
import { QueueNode } from "../src/server/node/node.ts";
import { createSystemHost } from "../src/server/node/system-host.ts";
import { quietLogger } from "./unit/engine/transport/tcp-environment.ts";

interface Row {
  /** The name by which a region selects the row. */
  readonly table: string;
  /** By the heading of their column. */
  readonly cells: Readonly<Record<string, string>>;
}

const pages = ["http", "codeq", "configuration", "metrics"].map((name) =>
  fileURLToPath(new URL(`../src/docs/reference/${name}.md`, import.meta.url)),
);
const region = /^(<!-- generated: ([a-z ]+) -->\n).*?^(?=<!-- end -->$)/gmsu;

/** Returns the route's OpenAPI tag, except that the large tag `admin` is divided by path. */
function tableOf({ tag, role, endpoint, mount }: HttpRoute): string {
  if (mount === "codeq") return "topics";
  if (role === "operator" || endpoint.endsWith("/placement")) return "cluster";
  return tag.name === "admin" ? (endpoint.split("/")[1] ?? "") : tag.name;
}

function routeRows(): Row[] {
  return allRoutes(features).map((route) => ({
    table: tableOf(route),
    cells: {
      Route: `${route.endpoint.split(" ")[0]} ${pathsOf(route)[0]?.[0]}`,
      Role: route.anyOf?.roles.join(", ") ?? route.role,
      Description: route.summary,
    },
  }));
}

function settingRows(): Row[] {
  return configKeyNames.map((name) => {
    const { type, defaultValue } = definitionOf(name);
    const cells = {
      Setting: `\`${name}\``,
      Variable: `\`${envName(name)}\``,
      Default: type.format(defaultValue),
    };
    return { table: "settings", cells };
  });
}

/** Returns the first scrape of an empty node. Metrics are declared by the code that starts it. */
async function scrapeNode(metrics: MetricsRegistry): Promise<string> {
  const folder = mkdtempSync(join(tmpdir(), "quorumq-tables-"));
  const configFiles = createSystemFiles();
  const listeners = ["--http.port=0", "--grpc.addr=127.0.0.1:0", "--metrics.addr=off"];
  const argv = [`--storage.path=${folder}`, ...listeners];
  const { config } = parseConfig({ argv, env: {}, files: configFiles });
  const system = { clock: createClock(), timers: createTimers(), random: createRandom() };
  const effects = { ...system, logger: quietLogger, metrics, configFiles };
  const node = new QueueNode(config, effects, createSystemHost());
  try {
    await node.start();
    return await metrics.render();
  } finally {
    await node.stop();
    rmSync(folder, { recursive: true });
  }
}

async function nodeMetricRows(): Promise<Row[]> {
  // A scrape leaves out the metrics that have no series yet, so the registrations are recorded.
  const declared = new Map<string, { Type: string; Description: string }>();
  const metrics = createMetrics();
  for (const type of ["counter", "gauge", "histogram"] as const) {
    for (const method of [type, `${type}From`] as const) {
      const register = metrics[method];
      const record = (name: string, help: string, ...rest: unknown[]) => {
        declared.set(name, { Type: type, Description: help });
        return Reflect.apply(register, metrics, [name, help, ...rest]);
      };
      Object.assign(metrics, { [method]: record });
    }
  }
  const scrape = await scrapeNode(metrics);
  return [...declared.keys()].sort().map((name) => {
    const series = new RegExp(`^${name}(?:_count)?\\{(.*)\\}`, "mu").exec(scrape)?.[1];
    const labels = series?.match(/\w+(?==")/gu);
    const Metric = `\`${name}${labels ? `{${labels.join()}}` : ""}\``;
    return { table: "metrics", cells: { Metric, ...declared.get(name) } };
  });
}

async function outboxMetricRows(): Promise<Row[]> {
  const emptyStore = { open: async () => "", query: async () => [] };
  const scrape = await createOutbox(emptyStore as never, () => assert.fail("no relay")).metrics();
  return [...scrape.matchAll(/^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)/gmu)].map(
    ([, name, Description = "", Type = ""]) => ({
      table: "outbox",
      cells: { Metric: `\`${name}\``, Type, Description },
    }),
  );
}

function formatTable(rows: readonly Row[]): string {
  const headings = Object.keys(rows[0]?.cells ?? {});
  return [headings, headings.map(() => "---"), ...rows.map(({ cells }) => Object.values(cells))]
    .map((cells) => `| ${cells.map((cell) => cell.replaceAll("|", "\\|")).join(" | ")} |\n`)
    .join("");
}

/** Returns the text that each page with generated tables should have, by its path. */
export async function renderPages(): Promise<Map<string, string>> {
  const metrics = [...(await nodeMetricRows()), ...(await outboxMetricRows())];
  const rows = [...routeRows(), ...settingRows(), ...metrics];
  const unplaced = new Set(rows.map(({ table }) => table));
  const rowsOf = (name: string) => {
    assert.ok(unplaced.delete(name), `the table ${name} is unknown, or is in two regions`);
    return rows.filter(({ table }) => table === name);
  };
  const fill = (_: string, start: string, names: string) =>
    start + formatTable(names.split(" ").flatMap(rowsOf));
  const read = (path: string) => readFileSync(path, "utf8");
  const texts = new Map(pages.map((path) => [path, read(path).replace(region, fill)]));
  assert.ok(unplaced.size === 0, `add a region <!-- generated: ${[...unplaced].join(" ")} -->`);
  return texts;
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  for (const [path, text] of await renderPages()) writeFileSync(path, text);
}
