/**
 * The environment of a standalone node. With durability `interval`, a response may be sent before
 * its entries are durable.
 */
import { assert } from "../../src/common/base/assert.ts";
import type { NodeOracle } from "./checkers/node-oracle.ts";
import { Environment, type EnvironmentOptions, type Service } from "./environment.ts";
import type { SimNode } from "./node.ts";
import type { Scenario } from "./scenario.ts";
import { must } from "./violation.ts";

interface Unconfirmed {
  readonly index: number;
  readonly atUs: number;
  readonly check: () => void;
}

export class NodeEnvironment extends Environment {
  readonly node: SimNode;
  readonly oracle: NodeOracle;
  readonly oracles: readonly NodeOracle[];
  readonly nodeScenario: Scenario;
  /** Responses sent before their entries were durable (durability `interval`), oldest first. */
  private unconfirmed: Unconfirmed[] = [];

  constructor(
    options: EnvironmentOptions & {
      readonly scenario: Scenario;
      readonly node: SimNode;
      readonly oracle: NodeOracle;
    },
  ) {
    super(options);
    this.nodeScenario = options.scenario;
    this.node = options.node;
    this.oracle = options.oracle;
    this.oracles = [options.oracle];
  }

  service(): Service | null {
    return this.node.service;
  }

  guard(action: () => void): void {
    action();
  }

  acknowledged(_service: Service, check: () => void): void {
    const { shard } = this.node;
    assert(shard !== null, "a node that responds has a shard");
    const { commit } = shard.stats();
    if (this.scenario.isDurable) {
      const { lastIndex } = this.oracle;
      must(commit <= lastIndex, "durable before visible", commit, lastIndex);
      check();
      return;
    }
    this.unconfirmed.push({ index: commit, atUs: this.time.nowUs, check });
    this.confirm();
  }

  /** Drops the pending requests of the process that exited. */
  nodeExited(): void {
    for (const { service } of [...this.open]) this.serviceExited(service);
  }

  /** Checks the responses whose entries have become durable. */
  confirm(): void {
    const { lastIndex } = this.oracle;
    let count = 0;
    for (const { index, check } of this.unconfirmed) {
      if (index > lastIndex) break;
      check();
      count++;
    }
    if (count > 0) this.unconfirmed = this.unconfirmed.slice(count);
  }

  /**
   * Checks, after the store was reopened, that the durability setting allows the entries it lost.
   * @param exitedUs - when the node exited
   * @param wasGraceful - whether the process shut down gracefully
   */
  checkLostEntries(exitedUs: number, wasGraceful: boolean): void {
    this.confirm();
    const { durability, diskUs, faults } = this.nodeScenario;
    const oldest = this.unconfirmed[0];
    this.unconfirmed = [];
    if (!oldest || durability.kind !== "interval") return;
    must(
      !wasGraceful,
      "a graceful shutdown loses no acknowledged task",
      oldest.index,
      this.oracle.lastIndex,
    );
    this.trace(`lost answers of the last ${(exitedUs - oldest.atUs) / 1000} ms`);
    if (faults.includes("stall") || faults.includes("pause")) return;
    // Covers the interval, the write itself and the write before it.
    const maxUs = durability.ms * 1010 + 20 * diskUs + 5_000;
    const ageUs = exitedUs - oldest.atUs;
    must(ageUs <= maxUs, "data loss is limited to the sync interval (µs)", ageUs, maxUs);
  }
}
