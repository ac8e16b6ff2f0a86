/** Describes the shards that a list, a count or a backup lacks. */
export function missingShardsText(shards: readonly number[]): string {
  const list = shards.join(", ");
  return shards.length === 1 ? `shard ${list} is missing` : `shards ${list} are missing`;
}

/** The response header of an incomplete backup, with the missing shards separated by commas. */
export const missingShardsHeader = "quorumq-missing-shards";
