/**
 * Limits the rate of a load's producers. An unpaced load takes all the CPU that it can get, also
 * from the restarting node that its test is waiting for. Only the nightly run can afford that.
 */
import { setTimeout } from "node:timers/promises";
import { isNightly } from "../../prerequisites.ts";

/** The time between a producer's creates while a test waits for progress, and otherwise. */
const busyMs = 10;
const quietMs = 100;

export class Pacer {
  private waiting = 0;

  /** Waits until a producer may create its next task. */
  async pause(): Promise<void> {
    if (!isNightly) await setTimeout(this.waiting > 0 ? busyMs : quietMs);
  }

  /** Raises the rate until `progress` settles, so a fault that follows meets the higher rate. */
  async hurry(progress: Promise<unknown>): Promise<void> {
    this.waiting++;
    await progress.finally(() => this.waiting--);
  }
}
