/**
 * Bounds what commands really write, whatever they have declared. It is the part of admission that a
 * new feature cannot miss.
 *
 * A tenant that reaches a *bound* (the disk reserve, `tenants.storedBytes` or `tenants.tasks`) gets an
 * *overdraft*. From then on, its usage is read before and after each command that a local replica
 * applies, and the difference is added to the command's *account*:
 *
 * - Claims, settles, leader jobs and the commands with the purpose `finish` share one account.
 * - So do those with the purpose `settle`, until it is spent. They then continue with their own, which
 *   is bounded too, because they may write without ending a lease.
 * - Above `tenants.storedBytes`, the purposes `store` and `cleanup` have one account each. Unfinished
 *   tasks hold that data, so it must not stop the claims and cleanups that end them. At the other bounds
 *   they count as `finish`: the disk reserve rejects their footprints.
 * - Every other kind of command has its own for each purpose.
 *
 * A command is rejected once both its account and the tenant's usage as a whole have grown by more than
 * the allowance. So a command that writes nothing is never rejected, a flood of one kind does not stop
 * the others, and deleting data ends the rejections. Settles are always admitted: without claims, they
 * run out.
 *
 * Overdrafts are not replicated. A new leader grants the allowances again.
 */

import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { Kinded, Purpose } from "../../engine/queue/module.ts";
import type { ModuleRegistry } from "../../engine/queue/registry.ts";
import type { CommandMeter, State } from "../../engine/queue/state/state.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { PoolGuard } from "./pool-guard.ts";
import { combined, type Reservation, type TenantUsage, tasksIn } from "./tenant-usage.ts";

export interface BoundSetting {
  /** A quota, or 0 for none. For the disk reserve, the largest allowance. */
  readonly max: number;
  readonly error: QueueError;
}

export interface OverdraftDeps {
  readonly registry: ModuleRegistry;
  /** By shard number, with null where this node has no replica. */
  readonly shards: readonly (Shard | null)[];
  readonly usage: TenantUsage;
  readonly pools: PoolGuard;
  readonly tasks: BoundSetting;
  readonly bytes: BoundSetting;
}

interface Account {
  /** What its commands have added, less what they have removed; at least 0. */
  written: number;
  /** The most that one of them has added. */
  largest: number;
  /** What those in flight are expected to add. */
  inFlight: number;
}

const storesData = (purpose: Purpose) => purpose === "store" || purpose === "cleanup";
const isForTasks = (purpose: Purpose) => purpose === "finish" || storesData(purpose);

class Overdraft {
  /** The tenant's usage, and its tasks, when it reached the bound. */
  readonly from: number;
  readonly tasks: number;
  private readonly accounts = new Map<string, Account>();

  constructor(from: number, tasks: number) {
    this.from = from;
    this.tasks = tasks;
  }

  account(kind: string, purpose: Purpose): Account {
    const name = isForTasks(purpose) ? `${purpose}` : `${kind} ${purpose}`;
    const account = this.accounts.get(name) ?? { written: 0, largest: 0, inFlight: 0 };
    this.accounts.set(name, account);
    return account;
  }
}

interface Bound {
  readonly unit: "bytes" | "tasks";
  readonly error: QueueError;
  /** Whether the purposes `store` and `cleanup` have their own accounts. */
  readonly separatesData?: boolean;
  /** By tenant. */
  readonly overdrafts: Map<string, Overdraft>;
  isReached(tenant: string): boolean;
  /** @param tasks - see `Overdraft` */
  allowance(purpose: Purpose, tasks: number): number;
}

/**
 * Returns how many tasks a tenant with this task quota may have once its started tasks have added
 * their children. It fits three levels of children below every task, or one wide fan-out under a
 * small quota, and still bounds a recursion.
 */
export function startedWorkQuota(tasks: number): number {
  return 4 * tasks + constants.startedWorkTasks;
}

function allowedBytes(purpose: Purpose, tasks: number): number {
  return constants.overdraftBytes + (purpose === null ? 0 : tasks * constants.overdraftTaskBytes);
}

const tooManyInFlight = new QueueError(
  "overloaded",
  "the disk reserve or tenants.storedBytes is reached, so only a few requests are accepted at once",
  { retryAfterSeconds: 1 },
);

export class Overdrafts {
  /** The bounds that apply now. It is usually empty. */
  bounds: readonly Bound[];
  private readonly deps: OverdraftDeps;
  private readonly quotas: Bound[] = [];
  private readonly inReserve = new Map<string, Overdraft>();

  constructor(deps: OverdraftDeps) {
    const { usage, bytes, tasks } = deps;
    this.deps = deps;
    if (bytes.max > 0) {
      this.quotas.push({
        unit: "bytes",
        error: bytes.error,
        separatesData: true,
        overdrafts: new Map(),
        isReached: (tenant) => usage.bytes(tenant) >= bytes.max,
        allowance: (purpose, count) =>
          allowedBytes(purpose, count) + (isForTasks(purpose) ? bytes.max : 0),
      });
    }
    if (tasks.max > 0) {
      this.quotas.push({
        unit: "tasks",
        error: tasks.error,
        overdrafts: new Map(),
        isReached: (tenant) => usage.tasks(tenant) >= tasks.max,
        allowance: (purpose) => (purpose ? startedWorkQuota(tasks.max) : constants.overdraftTasks),
      });
    }
    this.bounds = this.quotas;
  }

  /** @param reserve - null while the disk is above its reserve */
  setReserve(reserve: BoundSetting | null): void {
    if (reserve === null) {
      this.inReserve.clear();
      this.bounds = this.quotas;
      return;
    }
    const disk: Bound = {
      unit: "bytes",
      error: reserve.error,
      overdrafts: this.inReserve,
      // What a follower forwards is judged by the leader's disk.
      isReached: () => this.deps.shards.some((shard) => shard?.leads),
      allowance: (purpose, tasks) => Math.min(allowedBytes(purpose, tasks), reserve.max),
    };
    this.bounds = [disk, ...this.quotas];
  }

  /**
   * Admits a module's command.
   * @param bytes - its size in the log
   * @param isInternal - true for the node's own commands, of which few are in flight
   * @throws QueueError insufficient_storage, no_leader, overloaded, rate_limited
   */
  admit(
    tenant: string,
    command: Kinded,
    shard: Shard,
    bytes: number,
    isInternal: boolean,
  ): Reservation | null {
    if (this.bounds.length === 0 || tenant === "") return null;
    const expected: (readonly [Account, number])[] = [];
    for (const bound of this.bounds) {
      const overdraft = this.overdraftOf(bound, tenant);
      if (!overdraft) continue;
      const purpose = this.purposeOf(bound, tenant, overdraft, command);
      const account = overdraft.account(command.kind, purpose);
      const left = this.leftOf(bound, tenant, overdraft, account, purpose);
      const error = left < 0 ? this.errorOf(bound, purpose, shard, command) : null;
      if (error) throw error;
      if (bound.unit === "tasks" || isInternal) continue;
      const more = Math.max(bytes, account.largest, constants.overdraftCommandBytes);
      if (account.inFlight > 0 && account.inFlight + more > left) throw tooManyInFlight;
      expected.push([account, more]);
    }
    return expected.map(([account, more]) => reserveIn(account, more)).reduce(combined, null);
  }

  /** Returns why the tenant gets no more leases and stores no large results now, or null. */
  checkLeases(tenant: string): QueueError | null {
    for (const bound of this.bounds) {
      const overdraft = bound.unit === "bytes" ? this.overdraftOf(bound, tenant) : null;
      if (overdraft && this.isFinishSpent(bound, tenant, overdraft)) return bound.error;
    }
    return null;
  }

  /** Starts to measure the bytes of a tenant that has reached a bound. */
  watch(tenant: string): void {
    for (const bound of this.bounds) if (bound.unit === "bytes") this.overdraftOf(bound, tenant);
  }

  /** Returns the purpose whose account and allowance apply to a command now. */
  purposeOf(bound: Bound, tenant: string, overdraft: Overdraft, command: Kinded): Purpose {
    const type = this.deps.registry.commandType(command.kind);
    if (!type) return command.kind === "create" ? null : "finish";
    const purpose = type.admission === "leader" ? "finish" : (type.purpose?.(command) ?? null);
    if (storesData(purpose) && !bound.separatesData) return "finish";
    const isShared = purpose === "settle" && !this.isFinishSpent(bound, tenant, overdraft);
    return isShared ? "finish" : purpose;
  }

  /** Returns the error for a command whose allowance is spent, or null if it needs none. */
  private errorOf({ error }: Bound, purpose: Purpose, { state, store }: Shard, command: Kinded) {
    const type = this.deps.registry.commandType(command.kind);
    if (!storesData(purpose) || !type?.withoutAllowance) return error;
    return type.withoutAllowance(state, command, store, error);
  }

  private isFinishSpent(bound: Bound, tenant: string, overdraft: Overdraft): boolean {
    return this.leftOf(bound, tenant, overdraft, overdraft.account("", "finish"), "finish") < 0;
  }

  /** Opens or closes the tenant's overdraft, and returns it. */
  private overdraftOf(bound: Bound, tenant: string): Overdraft | null {
    const { overdrafts } = bound;
    if (!bound.isReached(tenant)) {
      if (overdrafts.size > 0) overdrafts.delete(tenant);
      return null;
    }
    // A replica gets a new state with each snapshot.
    for (const shard of this.deps.shards)
      if (shard) shard.state.meter ??= new Meter(shard.state, this);
    const overdraft =
      overdrafts.get(tenant) ??
      new Overdraft(this.usageOf(bound, tenant), this.deps.usage.tasks(tenant));
    overdrafts.set(tenant, overdraft);
    return overdraft;
  }

  private usageOf({ unit }: Bound, tenant: string): number {
    const { usage, pools } = this.deps;
    return unit === "tasks" ? usage.tasks(tenant) : usage.bytes(tenant) + pools.usedBy(tenant);
  }

  /** Returns what an account may still add. It is negative once the allowance is spent. */
  private leftOf(
    bound: Bound,
    tenant: string,
    overdraft: Overdraft,
    { written }: Account,
    purpose: Purpose,
  ): number {
    const allowance = bound.allowance(purpose, overdraft.tasks);
    let grown = this.usageOf(bound, tenant) - overdraft.from;
    if (purpose === "cleanup") {
      // Canceled tasks keep their data, which must not hide what cleanups have freed. It is at most
      // the allowance and one command.
      const stored = overdraft.account("", "store");
      grown -= Math.min(stored.written, allowance + stored.largest);
    }
    return allowance - Math.min(written, grown);
  }
}

function reserveIn(account: Account, bytes: number): Reservation | null {
  account.inFlight += bytes;
  return {
    release() {
      account.inFlight -= bytes;
    },
  };
}

interface Reading {
  readonly unit: Bound["unit"];
  readonly tenant: string;
  readonly account: Account;
  readonly before: number;
}

/** Measures the commands of one replica. */
class Meter implements CommandMeter {
  private readonly state: State;
  private readonly overdrafts: Overdrafts;
  private readonly readings: Reading[] = [];

  constructor(state: State, overdrafts: Overdrafts) {
    this.state = state;
    this.overdrafts = overdrafts;
  }

  begin(command: Kinded): void {
    const { tenant: own = "" } = command as { tenant?: string };
    for (const bound of this.overdrafts.bounds) {
      const { unit, overdrafts } = bound;
      if (overdrafts.size === 0) continue;
      // The node's own commands may write for any tenant.
      for (const tenant of own === "" ? overdrafts.keys() : [own]) {
        const overdraft = overdrafts.get(tenant);
        if (!overdraft) continue;
        const purpose =
          own === "" ? "finish" : this.overdrafts.purposeOf(bound, tenant, overdraft, command);
        const account = overdraft.account(command.kind, purpose);
        this.readings.push({ unit, tenant, account, before: this.read(unit, tenant) });
      }
    }
  }

  end(): void {
    const { readings } = this;
    if (readings.length === 0) return;
    for (const { unit, tenant, account, before } of readings.splice(0)) {
      const added = this.read(unit, tenant) - before;
      // Otherwise, removing what another account has added would earn allowance without bound.
      account.written = Math.max(account.written + added, 0);
      account.largest = Math.max(account.largest, added);
    }
  }

  /** Rows that stay in memory count with the charge of their pool, which is more than their size. */
  private read(unit: Bound["unit"], tenant: string): number {
    const { state } = this;
    if (unit === "tasks") return tasksIn({ state }, tenant);
    state.overlay.putDeferred();
    return state.stored.of(tenant) + (state.memory.tenants.get(tenant)?.bytes ?? 0);
  }
}
