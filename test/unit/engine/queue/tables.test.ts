/**
 * Runs the tables. Each case runs twice: with everything in memory, and with a restart before
 * every row that reads everything back. `UPDATE=1` writes the actual results into the files; review
 * the diff row by row before you keep it.
 */
import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import type { EngineOptions } from "./engine.ts";
import { parseTable, TableRunner } from "./table.ts";

const folder = new URL("tables/", import.meta.url);
const plenty: EngineOptions = { readAhead: { readyRows: 512, dueRows: 512 }, evictBytes: 1e9 };
const tiny: EngineOptions = { readAhead: { readyRows: 1, dueRows: 1 }, evictBytes: 0 };

async function runCase(rows: readonly string[], runner: TableRunner): Promise<string[]> {
  const ran: string[] = [];
  for (const row of rows) {
    const [command = ""] = row.split(" -> ");
    ran.push(`${command.trimEnd()} -> ${await runner.runScenario(command.trimEnd())}`);
  }
  return ran;
}

async function update(file: URL): Promise<void> {
  const lines: string[] = [];
  let runner = new TableRunner(plenty, false);
  for (const line of readFileSync(file, "utf8").split("\n")) {
    if (line.startsWith("== ")) runner = new TableRunner(plenty, false);
    const isRow = line.trim() !== "" && !/^(#|==)/.test(line);
    lines.push(isRow ? ((await runCase([line], runner))[0] as string) : line);
  }
  writeFileSync(file, lines.join("\n"));
}

for (const name of readdirSync(folder).sort()) {
  const file = new URL(name, folder);
  if (process.env["UPDATE"] === "1") await update(file);
  describe(name, () => {
    for (const { name: title, rows } of parseTable(readFileSync(file, "utf8"))) {
      it(title, async () => {
        assert.deepEqual(await runCase(rows, new TableRunner(plenty, false)), rows);
        assert.deepEqual(await runCase(rows, new TableRunner(tiny, true)), rows, "after restarts");
      });
    }
  });
}
