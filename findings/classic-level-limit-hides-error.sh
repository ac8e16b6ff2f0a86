#!/usr/bin/env bash
# A classic-level iterator with a limit omits rows without an error if a table cannot be opened.
#
# LevelDB skips such a table and keeps the error in the iterator's status. classic-level checks the status only when
# it tries to read past the end or the limit, and abstract-level stops asking at the limit. Here the store is intact,
# and the process is briefly out of file descriptors.
#
# Expected: the first two keys, a and b, or an error, as without a limit.
# Seen:     b and c.
set -euo pipefail
classic_level=${CLASSIC_LEVEL:-3.0.0}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts --prefix . "classic-level@$classic_level" || exit 2

cat >read.cjs <<'JS'
const { closeSync, openSync } = require("node:fs");
const { ClassicLevel } = require("classic-level");

async function main() {
  const db = new ClassicLevel("database");
  await db.put("a", "");
  // The first restart writes the table, and after the second it is not open.
  for (let i = 0; i < 2; i++) await db.close().then(() => db.open());
  for (const key of "bcd") await db.put(key, "");
  const read = (options) => db.keys(options).all().then(String, () => "error");
  const descriptors = [];
  try {
    for (;;) descriptors.push(openSync("read.cjs"));
  } catch {}
  const seen = [await read({ limit: 2 }), await read({})];
  for (const descriptor of descriptors) closeSync(descriptor);
  console.log(`limit 2: ${seen[0]}; no limit: ${seen[1]}; later: ${await read({ limit: 2 })}`);
  await db.close();
}
main();
JS

npm ls --depth 0 | grep -o 'classic-level@.*'
seen=$(ulimit -n 128 && node read.cjs)
echo "$seen"
[ "$seen" = "limit 2: b,c; no limit: error; later: a,b" ] || { echo "This has changed."; exit 1; }
