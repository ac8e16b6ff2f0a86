import type { Kv } from "../../src/engine/storage/kv.ts";

/** Reads a whole store to verify every record's checksum, as a real node does at startup. */
export async function readAll(kv: Kv): Promise<void> {
  let gte = Buffer.alloc(0);
  const lt = Buffer.alloc(64, 0xff);
  for (;;) {
    const rows = await kv.range({ gte, lt, limit: 4096 });
    const last = rows[rows.length - 1];
    if (!last) return;
    gte = Buffer.concat([last.key, Buffer.alloc(1)]);
  }
}
