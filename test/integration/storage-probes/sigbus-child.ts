/**
 * Opens a store, truncates its tables while they are mapped, and reads: SIGBUS ends the process.
 */
import { truncateSync } from "node:fs";
import { createLevelKv } from "../../../src/engine/storage/level/level-kv.ts";
import { all, rowKey, storeFiles } from "./rows.ts";

const [path = ""] = process.argv.slice(2);
const kv = await createLevelKv(path, { createIfMissing: false });
kv.getSync(rowKey(0));
kv.getSync(rowKey(2999));
for (const table of storeFiles(path, ".ldb")) truncateSync(table, 4096);
console.log("cut");
await kv.range(all);
console.log("still alive");
