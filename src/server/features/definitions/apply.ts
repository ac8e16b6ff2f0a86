/** Gives a queue the settings, limits and schedules of its definition, and keeps what operators have changed. */

import { ByteWriter } from "../../../common/base/bytes.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { fieldsOfLimit, limitOfFields } from "../../../common/base/limit-rules.ts";
import { limitETag, queueSettingsETag } from "../../../common/base/settings-etag.ts";
import {
  declarationOf,
  encodeDeclaration,
  overriddenSettings,
} from "../../../common/base/task/declared-settings.ts";
import {
  inheritedAttempts,
  inheritsAttempts,
  type QueueSettings,
} from "../../../common/base/task/queue-settings.ts";
import { isNotFoundError } from "../../edge/http/fields.ts";
import { isUnavailable, type MissingShards } from "../../router/shard-survey.ts";
import type { FeatureContext } from "../feature.ts";
import { homeOfLimit } from "../limits/limiter.ts";
import { LimitService } from "../limits/service.ts";
import {
  decodeRecord,
  encodeRecord,
  homeOfSchedule,
  type NewSchedule,
  ScheduleService,
} from "../schedules/service.ts";
import {
  changedParts,
  type DefinitionContent,
  fieldsOfParts,
  isEqual,
  merged,
  ownLimitName,
  partsOfLimit,
  type ScheduleParts,
} from "./content.ts";
import { emptyVersion } from "./state.ts";

/** @param timing - the schedule's `when`, normalized */
export function partsOfSchedule(
  schedule: Omit<NewSchedule, "when">,
  timing: string,
): ScheduleParts {
  const { queue, priority, spreadMs, overlap, missed, missedMs, maxRuns } = schedule;
  const { maxAttempts, metadata, payload } = decodeRecord(schedule.record);
  return {
    queue,
    priority,
    timing,
    spreadMs,
    overlap,
    missed,
    missedMs,
    maxRuns,
    maxAttempts: maxAttempts < inheritsAttempts ? maxAttempts : undefined,
    payload: payload.toString("base64"),
    options: metadata?.toString("base64") ?? "",
  };
}

/** Returns the declared settings together with those that an operator has set. */
function settingsAfter(
  current: QueueSettings,
  declared: QueueSettings,
  keepsOverrides: boolean,
): QueueSettings {
  const before: Readonly<Record<string, unknown>> = { ...declarationOf(current)?.settings };
  const own = Object.entries(current).filter(([name, value]) =>
    keepsOverrides ? !isEqual(before[name], value) : !(name in before || name in declared),
  );
  return { ...declared, ...Object.fromEntries(own) };
}

const orNull = (error: unknown) => (isNotFoundError(error) ? null : Promise.reject(error));

/** The objects that one definition governs. Its methods reject with QueueError. */
export class DeclaredObjects {
  private readonly context: FeatureContext;
  private readonly tenant: string;
  private readonly queue: string;
  private readonly limits: LimitService;
  private readonly schedules: ScheduleService;

  constructor(context: FeatureContext, tenant: string, queue: string) {
    this.context = context;
    this.tenant = tenant;
    this.queue = queue;
    this.limits = new LimitService(context.shards);
    this.schedules = new ScheduleService(context);
  }

  /**
   * Applies a content. A limit exists before the queue names it, and the queue has its settings before a
   * schedule creates tasks. Repeating it changes nothing.
   * @param earlier - the contents whose values may be in effect
   * @param keepsOverrides - false discards what operators have changed
   * @throws QueueError precondition_failed if an object has changed meanwhile
   */
  async apply(
    version: string,
    target: DefinitionContent,
    earlier: readonly DefinitionContent[],
    keepsOverrides: boolean,
  ): Promise<void> {
    const { tenant } = this;
    const baselines = keepsOverrides ? earlier : [];
    for (const [name, declared] of Object.entries(target.limits)) {
      const settings = await this.readLimit(name);
      const actual = settings && partsOfLimit(fieldsOfLimit(settings));
      // A definition that joins a shared limit takes it as it is.
      const isJoining = baselines.length > 0 && !baselines.some(({ limits }) => name in limits);
      if (actual && isJoining && name !== ownLimitName(this.queue)) continue;
      const next = merged(
        actual,
        declared,
        baselines.map(({ limits }) => limits[name]),
      );
      if (next === null || (actual && changedParts(actual, [next]).length === 0)) continue;
      await this.limits.set(tenant, name, limitOfFields(fieldsOfParts(next)), [
        limitETag(settings),
      ]);
    }
    await this.applySettings(version, target, keepsOverrides);
    const ownLimit = ownLimitName(this.queue);
    if (!(ownLimit in target.limits) && earlier.some(({ limits }) => ownLimit in limits))
      await this.limits.remove(tenant, ownLimit).catch(orNull);
    for (const name of new Set([target, ...earlier].flatMap((one) => Object.keys(one.schedules)))) {
      const declared = target.schedules[name];
      const actual = await this.readSchedule(name);
      // An operator has moved it.
      if (actual && actual.queue !== this.queue) continue;
      const next =
        declared &&
        merged(
          actual,
          declared,
          baselines.map(({ schedules }) => schedules[name]),
        );
      if (!next) {
        if (actual) await this.removeSchedule(name);
      } else if (!actual || changedParts(actual, [next]).length > 0)
        await this.schedules.set(tenant, this.scheduleOf(name, next));
    }
  }

  /** @throws QueueError invalid_argument if the name is that of another queue's schedule */
  async requireOwnSchedule(name: string): Promise<void> {
    if (((await this.readSchedule(name))?.queue ?? this.queue) === this.queue) return;
    throw new QueueError("invalid_argument", `the schedule ${name} belongs to another queue`);
  }

  /** @throws QueueError invalid_argument if the queue cannot get these settings now, no_leader */
  async checkSettings(declared: QueueSettings): Promise<void> {
    const { admin } = this.context;
    const next = settingsAfter(await admin.queueSettings(this.tenant, this.queue), declared, true);
    // The current declaration would fill in the settings that the new one drops.
    await admin.checkQueue(this.tenant, this.queue, { ...next, declared: "" });
  }

  /**
   * Returns what operators have changed, such as `maxAttempts` and `schedules.report.daily.timing`.
   * @param missing - if present, the objects of unavailable shards are omitted, and those are added to it
   */
  async overrides(target: DefinitionContent, missing?: MissingShards): Promise<string[]> {
    const { tenant } = this;
    const { admin, shards } = this.context;
    const found = overriddenSettings(await admin.queueSettings(tenant, this.queue));
    const compare = async <Parts extends object>(
      path: string,
      declared: Parts,
      shard: number,
      read: () => Promise<Parts | null>,
    ) => {
      if (missing?.has(shard)) return;
      try {
        const actual = await read();
        if (actual === null) found.push(path);
        else found.push(...changedParts(actual, [declared]).map((name) => `${path}.${name}`));
      } catch (error) {
        if (!missing || !isUnavailable(error)) throw error;
        missing.add(shard);
      }
    };
    for (const [name, declared] of Object.entries(target.limits)) {
      const shard = homeOfLimit(tenant, name, shards.ids.length);
      await compare(`limits.${name}`, declared, shard, async () => {
        const settings = await this.readLimit(name);
        return settings && partsOfLimit(fieldsOfLimit(settings));
      });
    }
    for (const [name, declared] of Object.entries(target.schedules)) {
      const shard = homeOfSchedule(tenant, name, shards.ids.length);
      await compare(`schedules.${name}`, declared, shard, () => this.readSchedule(name));
    }
    return found;
  }

  private async applySettings(version: string, target: DefinitionContent, keepsOverrides: boolean) {
    const { admin } = this.context;
    const current = await admin.queueSettings(this.tenant, this.queue);
    const declared =
      version === emptyVersion ? "" : encodeDeclaration({ version, settings: target.settings });
    const next = { ...settingsAfter(current, target.settings, keepsOverrides), declared };
    const etag = queueSettingsETag(current);
    if (
      declared === (current.declared ?? "") &&
      (declared === "" || queueSettingsETag(next) === etag)
    )
      return;
    await admin.setQueue(this.tenant, this.queue, next, [etag]);
  }

  /** One that is paused or has ended stays, so that it does not start anew if a later version declares it. */
  private async removeSchedule(name: string): Promise<void> {
    const view = await this.schedules.get(this.tenant, name).catch(orNull);
    if (view === null || view.isPaused || view.nextMs === 0) return;
    await this.schedules.change(this.tenant, name, "delete").catch(orNull);
  }

  private async readLimit(name: string) {
    return (await this.limits.get(this.tenant, name).catch(orNull))?.settings ?? null;
  }

  private async readSchedule(name: string): Promise<ScheduleParts | null> {
    const view = await this.schedules.get(this.tenant, name).catch(orNull);
    return view && partsOfSchedule(view, view.when);
  }

  private scheduleOf(name: string, parts: ScheduleParts): NewSchedule {
    const { timing, maxAttempts, payload, options, ...rest } = parts;
    const bytes = Buffer.from(payload, "base64");
    const out = new ByteWriter(bytes.length + 64);
    const attempts = maxAttempts ?? inheritedAttempts(this.context.config.defaults.maxAttempts);
    const metadata = options === "" ? null : Buffer.from(options, "base64");
    encodeRecord(out, attempts, metadata, { bytes, from: 0, to: bytes.length });
    return { ...rest, name, when: JSON.parse(timing), record: out.finish() };
  }
}
