/** Lost wake-ups: a claim waits although it could get a task. */
import type { Planted } from "./planted.ts";

const file = "src/server/router/claims/waiters.ts";

export const wakeupBugs: readonly Planted[] = [
  {
    id: "Y1",
    what: "a claim that has lost a race waits without checking the other shards",
    file,
    find: "    const found = mayRetry ? this.findWork(request, false) : null;\n",
    put: "    const found = mayRetry && lastTry ? this.findWork(request, false) : null;\n",
  },
  {
    id: "Y2",
    what: "a claim that has met a moving leader never tries that shard again",
    file,
    find: "backoffMs, () => this.wakeAll(source));\n",
    put: "backoffMs, () => this.backoffs.delete(source));\n",
  },
  {
    id: "Y3",
    what: "a claim waits on a node that has lost its last shard",
    file,
    find: "      const error = this.deps.notLeader(request);\n",
    put: "      const error = this.stopped;\n",
    test: "test/unit/server/router/wakeups.test.ts",
  },
  {
    id: "Y4",
    what: "a follower wakes no claims for the tasks that become ready",
    file: "src/server/router/shard-router.ts",
    find: '    const isServed = shard.leads || this.routes.shouldForward([], "ifLeading");\n',
    put: "    const isServed = shard.leads;\n",
  },
];
