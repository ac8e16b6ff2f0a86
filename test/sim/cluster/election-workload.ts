/**
 * Election workload: candidates that behave like the SDK's, each on its own machine and using any
 * node. At most one of them may believe that it holds the election.
 */
import { QueueError } from "../../../src/common/base/errors.ts";
import { ElectionService } from "../../../src/server/features/elections/service.ts";
import { ShardClient } from "../../../src/server/router/shard-client.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { must } from "../violation.ts";
import { ClientMachine } from "./client-machine.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";

const election = "jobs";

export class ElectionWorkload {
  private readonly all: Candidate[];
  /** Holder of each fencing token. */
  readonly holders = new Map<number, string>();

  constructor(sim: ClusterSim) {
    this.all = Array.from({ length: 3 }, (_, i) => new Candidate(sim, this, i));
  }

  start(): void {
    for (const candidate of this.all) candidate.start();
  }

  get isHeld(): boolean {
    return this.all.some((one) => one.hasLease);
  }

  /** Checks a candidate that has won or renewed the election. */
  held(by: Candidate, token: number): void {
    for (const other of this.all) {
      must(
        other === by || !other.hasLease,
        "an election has one holder at a time",
        by.id,
        other.id,
      );
    }
    const known = this.holders.get(token) ?? by.id;
    must(known === by.id, "fencing tokens are unique", token, known, by.id);
    if (this.holders.has(token)) return;
    const last = Math.max(0, ...this.holders.keys());
    must(token > last, "fencing tokens increase", token, last);
    this.holders.set(token, by.id);
  }
}

class Candidate {
  id = "";
  private readonly sim: ClusterSim;
  private readonly group: ElectionWorkload;
  private readonly name: string;
  private readonly machine: ClientMachine;
  private starts = 0;

  constructor(sim: ClusterSim, group: ElectionWorkload, number: number) {
    this.sim = sim;
    this.group = group;
    this.name = `e${number}`;
    this.machine = new ClientMachine(sim, `candidate ${number}`);
  }

  get hasLease(): boolean {
    return this.machine.lease.leftMs > 0;
  }

  start(): void {
    const { machine } = this;
    this.id = `${this.name}#${this.starts++}`;
    machine.lease.ended();
    this.campaignIn(machine.random.around(machine.leaseMs / 10));
  }

  private campaignIn(ms: number): void {
    this.machine.after(ms, () => this.bid());
  }

  private bid(): void {
    const { sim, machine, id } = this;
    const { leaseMs, lease } = machine;
    // Detect a wall-clock jump before the next one hides it, as the SDK does.
    void lease.leftMs;
    const node = machine.node();
    if (!node) {
      this.campaignIn(leaseMs / 10);
      return;
    }
    const sent = machine.now();
    sendRequest<number>(
      sim,
      (router, done) => {
        const bid = { election, candidate: id, leaseMs, value: null };
        void elections(router)
          .campaign("t", [bid])
          .then(([status]) => {
            if (!status || status instanceof QueueError) done(0);
            else done(status.holder === id ? status.token : 0);
          });
      },
      (token) => {
        // The response may arrive while the process is paused.
        machine.after(0, () => {
          if (token !== null && token > 0 && id === this.id) {
            lease.renewed(sent, leaseMs);
            if (this.hasLease) sim.guard(() => this.group.held(this, token));
          }
          this.nextAction();
        });
      },
      node,
    );
  }

  private nextAction(): void {
    const { machine, sim } = this;
    const { random, leaseMs } = machine;
    const roll = random.unit();
    if (sim.draining || roll > 0.2) this.campaignIn(random.around(leaseMs / 4));
    else if (roll > 0.15) this.resign();
    else if (roll > 0.1) {
      machine.jump();
      this.campaignIn(random.around(leaseMs / 4));
    } else machine.pause(roll > 0.05, () => this.bid());
  }

  /** Drops the lease locally, resigns, and campaigns again under a new id. */
  private resign(): void {
    const { sim, machine, id } = this;
    machine.lease.ended();
    const node = machine.node();
    if (node) {
      sendRequest<null>(
        sim,
        (router, done) => {
          const over = () => done(null);
          elections(router)
            .resign("t", [{ election, candidate: id }])
            .then(over, over);
        },
        () => undefined,
        node,
      );
    }
    this.start();
  }
}

function elections(router: ShardRouter): ElectionService {
  const clock = { monotonicMs: () => router.nowMs(), wallMs: () => router.nowMs() };
  return new ElectionService({ shards: new ShardClient(router), clock });
}
