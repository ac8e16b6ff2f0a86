/**
 * All replicated features, one line each; what they are made of says family.ts. This file alone of
 * queue/ imports the folders beside it.
 */
import { assert } from "../base/assert.ts";
import { featureLevels, newestFeatureLevel } from "../base/feature-level.ts";
import { electionFamily } from "../election/family.ts";
import { ownershipFamily } from "../ownership/family.ts";
import { scheduleFamily } from "../schedule/schedule-family.ts";
import { uniqueFamily } from "../unique/unique-family.ts";
import { subscriptionFamily } from "../webhook/subscription-family.ts";
import { webhookFamily } from "../webhook/webhook-family.ts";
import { workflowFamily } from "../workflow/workflow-family.ts";
import { adminFamily } from "./admin.ts";
import { breakerFamily } from "./breaker-family.ts";
import { closedQueuesFamily } from "./closed-queues.ts";
import {
  type ClaimCommand,
  type ClaimResult,
  type CreateCommand,
  type CreateResult,
  directKinds,
  type ExpireCommand,
  type ExpireResult,
  type SettleCommand,
  type SettleResult,
} from "./command.ts";
import { deadLetterFamily } from "./dead-letter-family.ts";
import type { CommandForm, Family, FollowUp, ResultForm, RowForm } from "./family.ts";
import { levelFamily } from "./feature-level.ts";
import { forgetQueuesFamily } from "./forget-queues.ts";
import { keyShareFamily } from "./key-share-family.ts";
import { prefixes } from "./keys.ts";
import { limitFamily } from "./limit-family.ts";
import { moveTasksFamily } from "./move-tasks.ts";
import { pauseEndsFamily } from "./pause-ends.ts";
import { postponeFamily } from "./postpone.ts";
import { queueSettingsFamily } from "./queue-settings.ts";
import { redriveFamily } from "./redrive.ts";
import { setPriorityFamily } from "./set-priority.ts";
import { settingsFamily } from "./settings.ts";
import { settleAtCostFamily } from "./settle-at-cost.ts";
import { shareFamily } from "./share-family.ts";
import { tellFamily } from "./tell.ts";
import { timeAnchorFamily } from "./time-anchor.ts";

const all = [
  adminFamily,
  pauseEndsFamily,
  closedQueuesFamily,
  deadLetterFamily,
  levelFamily,
  limitFamily,
  postponeFamily,
  queueSettingsFamily,
  redriveFamily,
  settingsFamily,
  settleAtCostFamily,
  tellFamily,
  moveTasksFamily,
  setPriorityFamily,
  shareFamily,
  keyShareFamily,
  breakerFamily,
  forgetQueuesFamily,
  timeAnchorFamily,
  electionFamily,
  scheduleFamily,
  ownershipFamily,
  workflowFamily,
  uniqueFamily,
  webhookFamily,
  subscriptionFamily,
] as const;

type FormOf = (typeof all)[number]["commands"][number];
type CommandIn<F> = F extends { decode(input: never): infer C } ? C : never;
type ResultIn<F> = F extends { apply(...args: never): infer R } ? R : never;

/** A logged command. */
export type Command =
  | CreateCommand
  | ClaimCommand
  | SettleCommand
  | ExpireCommand
  | CommandIn<FormOf>;

export type CommandResult =
  | CreateResult
  | ClaimResult
  | SettleResult
  | ExpireResult
  | ResultIn<FormOf>;

/** Families with their forms by kind, number and prefix. */
export class FamilySet {
  readonly families: readonly Family[];
  private readonly byKind = new Map<string, CommandForm>();
  private readonly byNumber: CommandForm[] = [];
  private readonly results = new Map<string, ResultForm>();
  /** Rows of all families. */
  readonly rows: readonly RowForm[];
  /** By the prefixes of their rows. */
  readonly followUps: ReadonlyMap<string, FollowUp>;

  constructor(families: readonly Family[]) {
    this.families = families;
    this.rows = families.flatMap(({ rows = [] }) => rows);
    const followUps = families.flatMap(({ followUp }) => followUp ?? []);
    this.followUps = new Map(followUps.map((one) => [one.prefix, one]));
    const direct: readonly number[] = Object.values(directKinds);
    for (const { commands } of families) {
      for (const form of commands) {
        assert(!this.byKind.has(form.kind), "one command of a kind", form.kind);
        assert(form.level <= newestFeatureLevel, "a level of this build", form.kind, form.level);
        const isFree = !this.byNumber[form.number] && !direct.includes(form.number);
        assert(isFree, "one command of a number", form.kind, form.number);
        this.byKind.set(form.kind, form);
        this.byNumber[form.number] = form;
        this.results.set(form.result.kind, form.result);
      }
    }
    const taken = new Set<string>(Object.values(prefixes));
    for (const { prefix } of this.rows) {
      assert(prefix.length === 1 && !taken.has(prefix), "a prefix of its own", prefix);
      taken.add(prefix);
    }
  }

  /** Undefined for create, claim, settle and expire. */
  form(kind: string): CommandForm | undefined {
    return this.byKind.get(kind);
  }

  /** The command with this number in the log; undefined if this version knows none. */
  numbered(number: number): CommandForm | undefined {
    return this.byNumber[number];
  }

  /** How a result of this kind travels between nodes; undefined for those of the direct commands. */
  result(kind: string): ResultForm | undefined {
    return this.results.get(kind);
  }

  resultNumbered(number: number): ResultForm | undefined {
    return [...this.results.values()].find((form) => form.number === number);
  }

  /** Lowest feature level of a cluster that may log the command. */
  levelOf(command: Command): number {
    if (command.kind === "create" && command.rules) return featureLevels.second;
    if (command.kind === "pause" && command.forMs) return featureLevels.second;
    return this.byKind.get(command.kind)?.level ?? featureLevels.first;
  }
}

export const families = new FamilySet(all);
