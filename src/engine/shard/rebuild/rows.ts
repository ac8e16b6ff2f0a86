/**
 * Rebuilds the rows of a damaged store that belong to no block, for `recover`. Each module rebuilds
 * its own rows (engine/queue/module.ts). Rows of unknown kinds are set aside.
 */
import { DecodeError } from "../../../common/base/bytes.ts";
import { UnsupportedFormatError } from "../../../common/base/unsupported-format.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import { keyBytes, prefixes } from "../../queue/state/keys.ts";
import { markKey } from "../../storage/journal-format.ts";
import { compactedKey, type Kv } from "../../storage/kv.ts";
import { forEachRow, stateKey } from "../checkpoint.ts";
import { cleanKey } from "../recovery.ts";
import { commitKey, logStartKey } from "../replication/log-store.ts";
import type { RebuildWriter, RowQuarantine } from "./blocks.ts";

export interface OtherRowsReport {
  /** Module rows that are unreadable. */
  readonly brokenRows: number;
  /** Rows of unknown kinds, written by a later release. */
  readonly unknownRows: number;
}

const metaKeys = [stateKey, logStartKey, commitKey, cleanKey, markKey, compactedKey].map((key) =>
  key.toString("latin1"),
);

export async function rebuildOtherRows(
  source: Kv,
  writer: RebuildWriter,
  quarantine: RowQuarantine,
  registry: ModuleRegistry,
): Promise<OtherRowsReport> {
  const report = { brokenRows: 0, unknownRows: 0 };
  const put = (key: string, row: Uint8Array) => writer.put(keyBytes(key), row);
  for (const { prefix, recover } of registry.rows) {
    if (!recover) continue;
    await forEachRow(source, prefix, (key, row) => {
      try {
        recover(key.toString("latin1"), row, put);
      } catch (error) {
        const isNewer = error instanceof UnsupportedFormatError;
        if (!(error instanceof DecodeError) || isNewer) throw error;
        quarantine("a row that cannot be read", key, row);
        report.brokenRows++;
      }
    });
    await writer.maybeFlush();
  }
  const reportUnknown = (key: Buffer, row: Buffer) => {
    quarantine("a row of a kind that this version does not know", key, row);
    report.unknownRows++;
  };
  const own = new Set([...Object.values(prefixes), ...registry.rows.map(({ prefix }) => prefix)]);
  for (let code = 0; code < 255; code++) {
    const prefix = String.fromCharCode(code);
    if (!own.has(prefix)) await forEachRow(source, prefix, reportUnknown);
  }
  await forEachRow(source, prefixes.meta, (key, row) => {
    if (!metaKeys.includes(key.toString("latin1"))) reportUnknown(key, row);
  });
  return report;
}
