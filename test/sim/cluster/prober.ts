/**
 * A client that submits the command of the next feature level to nodes of the next release. It
 * must be rejected with `upgrading` until the level is raised (level-checker.ts).
 */
import { QueueError } from "../../../src/common/base/errors.ts";
import { ShardClient } from "../../../src/server/router/shard-client.ts";
import { Stream } from "../random.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import { nextLevel, probe } from "./next-release.ts";

export class Prober {
  private readonly sim: ClusterSim;
  private readonly random: Stream;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "prober");
  }

  start(): void {
    const { sim, random } = this;
    sim.time.after(random.around(5 * sim.scenario.clientEveryMs) * 1000, () => {
      if (sim.draining) return;
      const up = sim.nodes.filter(
        (node) => node.state === "up" && node.router && node.runningLevels?.reads === nextLevel,
      );
      if (up.length === 0) {
        this.start();
        return;
      }
      const shard = random.pick(sim.shardIds);
      sendRequest<boolean>(
        sim,
        (router, done) => {
          new ShardClient(router).submit(shard, probe).then(
            () => done(true),
            (error: unknown) => {
              if (error instanceof QueueError) done(error.code === "upgrading");
              else sim.fail(error);
            },
          );
        },
        (isDecided) => {
          if (isDecided) sim.counts.acknowledged++;
          this.start();
        },
        random.pick(up),
      );
    });
  }
}
