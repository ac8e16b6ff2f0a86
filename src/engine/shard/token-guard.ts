/**
 * Keeps lease tokens unique after a crash. With durability `interval`, the last acknowledged
 * entries may be lost along with the tokens that they issued. Those must not be issued again, so
 * the token offset is raised before the replica serves.
 *
 *   lost → raising (the new offset is logged but not yet durable) → safe
 */
import type { RaiseTokensCommand } from "../queue/command.ts";
import type { CommandCallback } from "./proposer.ts";

export interface TokenGuardDeps {
  readonly propose: (command: RaiseTokensCommand, callback: CommandCallback) => void;
  /** Resolves when everything applied is durable. */
  readonly saved: () => Promise<void>;
  /** Called when the replica may serve, provided that it is still the leader. */
  readonly ready: () => void;
  readonly fatal: (error: unknown) => void;
}

export class TokenGuard {
  private readonly deps: TokenGuardDeps;
  private state: "safe" | "lost" | "raising";

  constructor(isLost: boolean, deps: TokenGuardDeps) {
    this.deps = deps;
    this.state = isLost ? "lost" : "safe";
  }

  get isSafe(): boolean {
    return this.state === "safe";
  }

  /**
   * Call before the replica starts serving. The new offset must be durable first: if it were lost
   * too, the next process would raise the offset to the same value again.
   * @returns whether serving must wait for `ready`
   */
  begin(): boolean {
    if (this.state !== "lost") return this.state === "raising";
    this.state = "raising";
    const { propose, saved, ready, fatal } = this.deps;
    const done = () => {
      saved()
        .then(() => {
          this.state = "safe";
          ready();
        })
        .catch(fatal);
    };
    const failed = () => {
      this.state = "lost";
    };
    propose({ kind: "raiseTokens" }, { done, failed });
    return true;
  }
}
