#!/usr/bin/env bash
# Some cron patterns that are monthly or weekly in BullMQ 5 are daily in BullMQ 6.
#
# If both day fields are restricted, a day must match either. BullMQ 5 (cron-parser 4) takes a field that lists every
# value, such as `*/1` or `1-7`, as unrestricted. BullMQ 6 (cron-parser 5) does so only for `*` and `?`, so that field
# now matches every day. Stored schedulers change their meaning with the upgrade, without an error.
#
# Expected: the same days in both versions.
# Seen:     the first of the month, or Mondays, in BullMQ 5; every day in BullMQ 6.
set -euo pipefail
bullmq=${BULLMQ:-6.9.0}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts --prefix . "bullmq@$bullmq" bullmq5@npm:bullmq@5.81.6 ioredis@6.2.0 || exit 2

cat >run.cjs <<'JS'
function days(library, pattern) {
  const { defaultRepeatStrategy } = require(library);
  let ms = Date.parse("2030-01-01T12:00:00Z");
  return [1, 2, 3].map(() => {
    ms = defaultRepeatStrategy(ms, { pattern, tz: "UTC" });
    return new Date(ms).toISOString().slice(5, 10);
  });
}
for (const pattern of ["0 9 1 * *", "0 9 1 * 1-7", "0 9 */1 * MON"]) {
  console.log(`${pattern}: 5 [${days("bullmq5", pattern)}], 6 [${days("bullmq", pattern)}]`);
}
JS

npm ls --all | grep -oE '(bullmq|cron-parser)@[0-9.]+'
seen=$(node run.cjs)
echo "$seen"
expected='0 9 1 * *: 5 [02-01,03-01,04-01], 6 [02-01,03-01,04-01]
0 9 1 * 1-7: 5 [02-01,03-01,04-01], 6 [01-02,01-03,01-04]
0 9 */1 * MON: 5 [01-07,01-14,01-21], 6 [01-02,01-03,01-04]'
[ "$seen" = "$expected" ] || { echo "This has changed."; exit 1; }
