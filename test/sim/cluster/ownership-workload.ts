/**
 * Ownership workload: group members that behave like the SDK's. They join, release reassigned
 * resources, leave, and rejoin under new ids. At most one of them may believe that it owns a
 * resource.
 */
import { QueueError } from "../../../src/common/base/errors.ts";
import type { Holding } from "../../../src/server/features/ownership/service.ts";
import { OwnershipService } from "../../../src/server/features/ownership/service.ts";
import { ShardClient } from "../../../src/server/router/shard-client.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { must } from "../violation.ts";
import { ClientMachine } from "./client-machine.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import type { SimNode } from "./sim-node.ts";

const tenant = "t";
const group = "parts";
const resources = ["p0", "p1", "p2", "p3", "p4"];

export class OwnershipWorkload {
  private readonly all: Member[];
  /** The latest token and owner of each resource. */
  private readonly owners = new Map<string, { readonly token: number; readonly by: string }>();

  constructor(sim: ClusterSim) {
    this.all = Array.from({ length: 3 }, (_, i) => new Member(sim, this, i));
  }

  start(): void {
    for (const member of this.all) member.start();
  }

  get areAllOwned(): boolean {
    return resources.every((name) => this.all.some((one) => one.owns(name)));
  }

  /** Checks a member that has acquired or renewed a resource. */
  owned(by: Member, resource: string, token: number): void {
    for (const other of this.all) {
      const isAlone = other === by || !other.owns(resource);
      must(isAlone, "a resource has one owner at a time", resource, by.id, other.id);
    }
    const last = this.owners.get(resource) ?? { token: 0, by: "" };
    const isSame = token === last.token && by.id === last.by;
    must(isSame || token > last.token, "ownership tokens increase", resource, token, last.token);
    this.owners.set(resource, { token, by: by.id });
  }
}

class Member {
  id = "";
  private readonly sim: ClusterSim;
  private readonly group: OwnershipWorkload;
  private readonly name: string;
  private readonly machine: ClientMachine;
  /** Tokens of the owned resources. */
  private held = new Map<string, number>();
  /** Tokens of the released resources, which a stale assignment may still contain. */
  private released = new Map<string, number>();
  /** Resources that the member is about to release. */
  private leaving = new Set<string>();
  private version = 0;
  private starts = 0;

  constructor(sim: ClusterSim, all: OwnershipWorkload, number: number) {
    this.sim = sim;
    this.group = all;
    this.name = `m${number}`;
    this.machine = new ClientMachine(sim, `member ${number}`);
  }

  owns(resource: string): boolean {
    return this.held.has(resource) && this.machine.lease.leftMs > 0;
  }

  start(): void {
    this.id = `${this.name}#${this.starts++}`;
    this.stopWork();
    this.renewIn(this.machine.random.around(this.machine.leaseMs / 10));
  }

  private stopWork(): void {
    this.held = new Map();
    this.leaving = new Set();
    this.version = 0;
  }

  private renewIn(ms: number): void {
    this.machine.after(ms, () => this.renew());
  }

  private renew(): void {
    const { sim, machine, id } = this;
    const { leaseMs, lease } = machine;
    if (lease.leftMs === 0) this.stopWork();
    const node = machine.node();
    if (!node) {
      this.renewIn(leaseMs / 10);
      return;
    }
    const sent = machine.now();
    const { version } = this;
    const options = { weight: 1, cap: 0, isStandby: false };
    const renewal = { group, member: id, leaseMs, ...options, version, resources };
    sendRequest<Holding | null>(
      sim,
      (router, done) => {
        void ownership(router)
          .renew(tenant, [renewal])
          .then(([holding]) => {
            done(!holding || holding instanceof QueueError ? null : holding);
          });
      },
      (holding) => {
        // The response may arrive while the process is paused.
        machine.after(0, () => {
          if (lease.leftMs === 0) this.stopWork();
          if (holding && id === this.id) {
            lease.renewed(sent, leaseMs);
            if (lease.leftMs > 0) this.follow(holding);
          }
          this.nextAction();
        });
      },
      node,
    );
  }

  /** Acquires newly assigned resources and schedules the release of reassigned ones. */
  private follow({ version, resources: list }: Holding): void {
    const { machine, sim } = this;
    if (list !== null) {
      this.version = version;
      const listed = new Map(list.map((one) => [one.resource, one]));
      for (const [name, token] of this.held) {
        if (listed.get(name)?.token !== token) this.held.delete(name);
      }
      for (const { resource, token, isLeaving } of list) {
        if (token <= (this.released.get(resource) ?? 0)) continue;
        if (!isLeaving) this.held.set(resource, token);
        else if (!this.leaving.has(resource)) {
          this.leaving.add(resource);
          machine.after(machine.random.around(machine.leaseMs / 10), () => {
            if (this.leaving.delete(resource)) this.release(this.id, resource, token);
          });
        }
      }
    }
    for (const [name, token] of this.held) sim.guard(() => this.group.owned(this, name, token));
  }

  /** Releases a resource, retrying until the server responds. */
  private release(id: string, resource: string, token: number): void {
    const { machine } = this;
    if (id !== this.id) return;
    this.released.set(resource, token);
    if (this.held.get(resource) === token) this.held.delete(resource);
    const items = [{ resource, token }];
    this.send(
      (router) => ownership(router).release(tenant, { group, member: id, items }),
      (isDone) => {
        if (!isDone) machine.after(100, () => this.release(id, resource, token));
      },
    );
  }

  private nextAction(): void {
    const { machine, sim } = this;
    const { random, leaseMs } = machine;
    const roll = random.unit();
    if (sim.draining || roll > 0.2) this.renewIn(random.around(leaseMs / 10));
    else if (roll > 0.15) this.leave();
    else if (roll > 0.12) {
      machine.jump();
      this.renewIn(random.around(leaseMs / 4));
    } else if (roll > 0.08) {
      // The members' renewals add the resource again.
      const removed = [random.pick(resources)];
      this.send((router) => ownership(router).edit(tenant, group, "remove", removed));
      this.renewIn(random.around(leaseMs / 4));
    } else machine.pause(roll > 0.04, () => this.renew());
  }

  /** Stops work, leaves the group, and rejoins under a new id. */
  private leave(): void {
    const { id } = this;
    this.stopWork();
    this.send((router) => ownership(router).leave(tenant, [{ group, member: id }]));
    this.start();
  }

  private send(
    send: (router: NonNullable<SimNode["router"]>) => Promise<unknown>,
    then: (isDone: boolean) => void = () => undefined,
  ): void {
    const node = this.machine.node();
    if (!node) {
      then(false);
      return;
    }
    sendRequest<boolean>(
      this.sim,
      (router, done) => {
        send(router).then(
          () => done(true),
          () => done(false),
        );
      },
      (isDone) => then(isDone === true),
      node,
    );
  }
}

function ownership(router: ShardRouter): OwnershipService {
  return new OwnershipService(new ShardClient(router));
}
