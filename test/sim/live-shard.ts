/** Returns the implementation behind a `Shard`, so that checkers can inspect its internal state. */
import { assert } from "../../src/common/base/assert.ts";
import { LiveShard } from "../../src/engine/shard/shard.ts";
import type { Shard } from "../../src/engine/shard/shard-port.ts";

export function liveShard(shard: Shard): LiveShard {
  assert(shard instanceof LiveShard, "the shard is local", shard.id);
  return shard;
}
