#!/usr/bin/env bash
# BullMQ's `drain` stops a job scheduler whose job waits behind another job.
#
# `drain` spares the jobs of schedulers. It deletes the others, but then shortens the list of waiting jobs by their
# number, from its newest end. The list loses the scheduler's job, and keeps the id of a deleted one. The scheduler is
# still listed, but only a worker that takes its job would add the next one.
#
# Expected: the scheduler's job is waiting after the drain, whatever the order of the two jobs.
# Seen:     it is waiting only if it was added first.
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
import { Queue } from "bullmq";

async function drained(order) {
  const queue = new Queue(order.join("-"), { connection: { path: "socket" } });
  for (const name of order) {
    if (name === "plain") await queue.add(name, {});
    else await queue.upsertJobScheduler("hourly", { every: 3_600_000 }, { name });
  }
  await queue.drain();
  const jobs = (await queue.getJobs(["waiting", "delayed"])).map((job) => job?.name).filter(Boolean);
  const schedulers = await queue.getJobSchedulersCount();
  await queue.close();
  return `${order[0]} first: jobs [${jobs}], schedulers ${schedulers}`;
}
console.log(`${await drained(["scheduled", "plain"])}; ${await drained(["plain", "scheduled"])}`);
JS

npm ls --depth 0 | grep -o 'bullmq@.*'
seen=$(node run.mjs)
echo "$seen"
[ "$seen" = "scheduled first: jobs [scheduled], schedulers 1; plain first: jobs [], schedulers 1" ] || { echo "This has changed."; exit 1; }
