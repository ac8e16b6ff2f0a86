#!/usr/bin/env bash
# In BullMQ 6, changing a job scheduler while its queue is paused leaves the old job beside the new one.
#
# An upsert replaces the scheduler's waiting job. In a paused queue it looks for that job in the list `paused`, as in
# version 5, but version 6 leaves the jobs of a paused queue in the list `wait`. Pausing a queue for a deployment that
# changes a schedule therefore also runs the old job.
#
# Expected: only the new job, as in a queue that is not paused.
# Seen:     both jobs.
set -euo pipefail
bullmq=${BULLMQ:-6.9.0}

dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts --prefix . "bullmq@$bullmq" ioredis@6.2.0 || exit 2
micromamba create --yes --quiet --prefix "$dir/redis" --channel conda-forge redis-server=7.2.11 >/dev/null || exit 2
redis/bin/redis-server --port 0 --unixsocket "$dir/socket" --save '' >/dev/null &
until [ -S socket ]; do sleep 0.1; done

cat >run.mjs <<'JS'
import { setTimeout } from "node:timers/promises";
import { Queue } from "bullmq";

async function changed(state) {
  const queue = new Queue(state, { connection: { path: "socket" } });
  await queue.upsertJobScheduler("report", { every: 3_600_000 }, { name: "old" });
  if (state === "paused") await queue.pause();
  // The id of a job contains its time in ms.
  await setTimeout(10);
  await queue.upsertJobScheduler("report", { every: 7_200_000 }, { name: "new" });
  await queue.resume();
  const jobs = await queue.getJobs(["waiting", "delayed"]);
  await queue.close();
  return `${state}: ${jobs.map(({ name }) => name).sort()}`;
}
console.log(`${await changed("running")}; ${await changed("paused")}`);
JS

npm ls --depth 0 | grep -o 'bullmq@.*'
seen=$(node run.mjs)
echo "$seen"
[ "$seen" = "running: new; paused: new,old" ] || { echo "This has changed."; exit 1; }
