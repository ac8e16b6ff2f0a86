/** A fake step service in which every change succeeds, and every task has one step. */
import { entryKind, newEntry } from "../../../../../../src/server/features/steps/entry.ts";
import type { StepService } from "../../../../../../src/server/features/steps/service.ts";

export const fakeSteps: Pick<StepService, keyof StepService> = {
  run: async () => undefined,
  read: async () => ({
    steps: [{ ...newEntry(entryKind.wait, "a", "a"), startedMs: 1_800_000_000_000 }],
    signals: [],
  }),
  signal: async () => false,
  retry: async () => undefined,
};
