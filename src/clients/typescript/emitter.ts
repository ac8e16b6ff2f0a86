/** A typed event emitter for producers and workers. */

import { invalidArgument } from "./errors.ts";
import { suggestionFor } from "./suggestions.ts";

export type Listener<Detail> = (detail: Detail) => void;

/** @typeParam Events - the listener argument for each event name */
export interface Emits<Events extends object> {
  /**
   * Adds a listener for the event. A listener that is added twice is called twice. As with Node's
   * EventEmitter, an error thrown by a listener becomes an `uncaughtException`; the other listeners
   * still run.
   */
  on<Name extends keyof Events>(event: Name, listener: Listener<Events[Name]>): this;
  /** Adds a listener for the next occurrence of the event only. */
  once<Name extends keyof Events>(event: Name, listener: Listener<Events[Name]>): this;
  /** Removes a listener. */
  off<Name extends keyof Events>(event: Name, listener: Listener<Events[Name]>): this;
}

/** @throws QuorumQError invalid_argument for an event that is never emitted, or a missing listener */
export function checkListener(known: ReadonlySet<string>, event: string, listener: unknown): void {
  if (!known.has(event)) {
    const [name, names] = [String(event), [...known]];
    const advice = suggestionFor(name, names) || `; use one of ${names.join(", ")}`;
    throw invalidArgument(`${name}: unknown event${advice}`);
  }
  if (typeof listener !== "function") throw invalidArgument("listener: must be a function");
}

interface Entry {
  readonly listener: Listener<never>;
  readonly isOnce: boolean;
}

export class Emitter<Events extends object> implements Emits<Events> {
  private readonly entries = new Map<keyof Events, readonly Entry[]>();

  on<Name extends keyof Events>(event: Name, listener: Listener<Events[Name]>): this {
    return this.add(event, { listener, isOnce: false });
  }

  once<Name extends keyof Events>(event: Name, listener: Listener<Events[Name]>): this {
    return this.add(event, { listener, isOnce: true });
  }

  off<Name extends keyof Events>(event: Name, listener: Listener<Events[Name]>): this {
    const entry = this.entries.get(event)?.find((one) => one.listener === listener);
    this.drop(event, entry);
    return this;
  }

  /** Returns whether the event has listeners, so that callers can skip building its data. */
  has(event: keyof Events): boolean {
    return (this.entries.get(event)?.length ?? 0) > 0;
  }

  protected emit<Name extends keyof Events>(event: Name, detail: Events[Name]): void {
    for (const entry of this.entries.get(event) ?? []) {
      if (entry.isOnce) this.drop(event, entry);
      try {
        (entry.listener as Listener<Events[Name]>)(detail);
      } catch (error) {
        // Rethrow asynchronously, because the emitting code is in the middle of its work.
        queueMicrotask(() => {
          throw error;
        });
      }
    }
  }

  private add(event: keyof Events, entry: Entry): this {
    this.entries.set(event, [...(this.entries.get(event) ?? []), entry]);
    return this;
  }

  private drop(event: keyof Events, entry: Entry | undefined): void {
    const others = (this.entries.get(event) ?? []).filter((other) => other !== entry);
    this.entries.set(event, others);
  }
}
