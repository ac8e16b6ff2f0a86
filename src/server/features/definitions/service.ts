/** Publishes definitions, and applies the one that is in force. */
import { QueueError } from "../../../common/base/errors.ts";
import { declarationOf } from "../../../common/base/task/declared-settings.ts";
import {
  ignoreQueueError,
  mergePage,
  type PageBounds,
  pageArgs,
} from "../../router/shard-client.ts";
import { type MissingShards, ShardSurvey } from "../../router/shard-survey.ts";
import type { FeatureContext } from "../feature.ts";
import type { NewSchedule } from "../schedules/service.ts";
import { DeclaredObjects, partsOfSchedule } from "./apply.ts";
import type { ChangeDefinitionCommand, PublishedItem } from "./commands.ts";
import { type DefinitionContent, emptyContent, parseContent } from "./content.ts";
import { type DefinitionView, definitionsQuery, definitionViewBytes } from "./queries.ts";
import {
  definitionShard,
  emptyVersion,
  lastSeenMs,
  type PublishMode,
  published,
  targetOf,
  unpublished,
} from "./state.ts";

/** A definition in a request. */
export interface OfferedDefinition {
  readonly queue: string;
  readonly version: string;
  /** Validates it. Most requests only renew a version, and do not need this. @throws QueueError */
  content(): Promise<string>;
  /** Returns why the caller may not add a version, or null. */
  denial(): QueueError | null;
}

export interface DefinitionStatus extends DefinitionView {
  /** When a worker last published it, in wall time; null if none has since it was deployed. */
  readonly seenAtMs: number | null;
  readonly overrides: readonly string[];
}

/** Each conflict means that another request has succeeded. */
const applyAttemptsMax = 16;
const renewSecondsDefault = 10;

/** Bounds the commands and queries that one request has in progress. */
async function inGroups<Item, Result>(
  items: readonly Item[],
  run: (item: Item) => Promise<Result>,
) {
  const results: Result[] = [];
  while (results.length < items.length)
    results.push(...(await Promise.all(items.slice(results.length, results.length + 16).map(run))));
  return results;
}

export class DefinitionService {
  private readonly context: FeatureContext;
  private readonly rollbackMs: number;
  /** How often workers publish their definitions again. */
  readonly renewSeconds: number;

  constructor(context: FeatureContext) {
    const { rollbackSeconds } = context.config.definitions;
    this.context = context;
    this.rollbackMs = rollbackSeconds * 1000;
    this.renewSeconds = rollbackSeconds / 3 || renewSecondsDefault;
  }

  /**
   * Resolves when the versions that are in force have been applied.
   * @returns for each definition whether it is in force, and unless it is only renewed, its overrides
   */
  async publish(tenant: string, mode: PublishMode, offers: readonly OfferedDefinition[]) {
    const { shards } = this.context;
    const queues = offers.map(({ queue }) => queue);
    const found = await this.read(tenant, queues).catch((error: unknown) => {
      // Every shard knows the version in force, so workers can start while shard 0 is unavailable.
      if (mode === "start" && offers.every((one) => this.isApplied(tenant, one))) return null;
      throw error;
    });
    if (found === null) return queues.map((queue) => ({ queue, inForce: true, overrides: [] }));
    const items: PublishedItem[] = [];
    for (const offer of offers) {
      const stored = found.byQueue.get(offer.queue);
      const checked = this.itemOf(tenant, mode, offer, stored, found.nowMs);
      // A running worker must keep its other definitions alive.
      const item = await (mode === "renew" ? checked.catch(ignoreQueueError) : checked);
      if (item) items.push(item);
    }
    let { byQueue } = found;
    if (items.length > 0) {
      const { rollbackMs } = this;
      const bytes = items.reduce((sum, { content }) => sum + content.length + 200, 0);
      await shards.submit(
        definitionShard,
        { kind: "publishDefinitions", tenant, mode, rollbackMs, items },
        { bytes },
      );
      ({ byQueue } = await this.read(tenant, queues));
    }
    return inGroups(offers, async ({ queue, version }) => {
      const view = byQueue.get(queue);
      const inForce = (view?.version ?? emptyVersion) === version;
      if (!view || !inForce) return { queue, inForce, overrides: [] };
      try {
        if (view.baselines.length > 0) await this.apply(tenant, view);
        return {
          queue,
          inForce,
          overrides: mode === "renew" ? [] : await this.overridesOf(tenant, view),
        };
      } catch (error) {
        // A worker needs only the settings and limits. The job applies the schedules when it can.
        const isPassing = error instanceof QueueError && error.code !== "invalid_argument";
        if (mode === "deploy" || !isPassing || !this.isApplied(tenant, { queue, version }))
          throw error;
        return { queue, inForce, overrides: [] };
      }
    });
  }

  /** Finishes applying the offers that are in force, and returns those that have never been published. */
  async ensureKnown(tenant: string, offers: readonly OfferedDefinition[]) {
    const { byQueue } = await this.read(
      tenant,
      offers.map(({ queue }) => queue),
    );
    for (const { queue, version } of offers) {
      const view = byQueue.get(queue);
      if (view?.version === version && view.baselines.length > 0) await this.apply(tenant, view);
    }
    return offers.filter(
      ({ queue, version }) => !byQueue.get(queue)?.versions.some((one) => one.version === version),
    );
  }

  /** Returns null if the publication would change nothing that matters. @throws QueueError if it is refused */
  private async itemOf(
    tenant: string,
    mode: PublishMode,
    offer: OfferedDefinition,
    stored: DefinitionView | undefined,
    nowMs: number,
  ): Promise<PublishedItem | null> {
    const { queue, version } = offer;
    if (!stored && version === emptyVersion) return null;
    const known = stored?.versions.find((one) => one.version === version);
    const denial = !known || mode === "deploy" ? offer.denial() : null;
    if (denial) throw denial;
    const { rollbackMs } = this;
    const after = published(stored, { mode, version, content: "", rollbackMs }, nowMs);
    if (after.content === "") {
      const content = await offer.content();
      // A version that cannot be applied must not replace the one in force.
      await new DeclaredObjects(this.context, tenant, queue).checkSettings(
        parseContent(content).settings,
      );
      return { queue, version, content };
    }
    const isRecent = known && nowMs - known.seenMs < (rollbackMs / 4 || 60_000);
    const isChanged =
      after.revision !== stored?.revision ||
      after.versions[0]?.version !== stored.versions[0]?.version;
    return isRecent && !isChanged && mode !== "deploy" ? null : { queue, version, content: "" };
  }

  private isApplied(
    tenant: string,
    { queue, version }: Pick<OfferedDefinition, "queue" | "version">,
  ): boolean {
    const settings = this.context.router.queueSettings(tenant, queue);
    return (declarationOf(settings)?.version ?? emptyVersion) === version;
  }

  /** Returns the part of a content that describes a schedule. @throws QueueError invalid_argument */
  async partsOf(tenant: string, schedule: NewSchedule) {
    const { shards, calendar } = this.context;
    await new DeclaredObjects(this.context, tenant, schedule.queue).requireOwnSchedule(
      schedule.name,
    );
    return partsOfSchedule(
      schedule,
      await shards.inSlices(tenant, calendar.normalize(schedule.when)),
    );
  }

  /**
   * Applies a definition, and any later revision. Nodes may do this concurrently: one that finds that it
   * may have written the values of an old revision, or of a deleted definition, replaces them.
   */
  async apply(tenant: string, first: DefinitionView, keepsOverrides = true): Promise<void> {
    const objects = new DeclaredObjects(this.context, tenant, first.queue);
    const earlier = new Map<string, DefinitionContent>();
    for (let view = first, attempt = 1; ; attempt++) {
      const target = targetOf(view);
      for (const text of view.baselines) earlier.set(text, parseContent(text));
      const error = await objects
        .apply(view.version, parseContent(target), [...earlier.values()], keepsOverrides)
        .catch((thrown: unknown) =>
          thrown instanceof QueueError ? thrown : Promise.reject(thrown),
        );
      if (!error) await this.change(tenant, view, "markApplied");
      const { byQueue } = await this.read(tenant, [view.queue]);
      const latest = byQueue.get(view.queue) ?? { ...view, ...unpublished };
      // Revisions start again after a deletion.
      if (latest.revision === view.revision && latest.version === view.version) {
        if (!error) return;
        if (error.code !== "precondition_failed" || attempt >= applyAttemptsMax) throw error;
        continue;
      }
      earlier.set(target, parseContent(target));
      view = latest;
    }
  }

  async change(
    tenant: string,
    { queue, revision }: DefinitionView,
    action: ChangeDefinitionCommand["action"],
  ): Promise<void> {
    const command = { kind: "changeDefinition", tenant, queue, revision, action } as const;
    await this.context.shards.submit(definitionShard, command);
  }

  /**
   * @param missing - see `DeclaredObjects.overrides`
   * @throws QueueError not_found
   */
  async get(tenant: string, queue: string, missing?: MissingShards): Promise<DefinitionStatus> {
    const { byQueue, offsetMs } = await this.read(tenant, [queue]);
    const view = byQueue.get(queue);
    if (view) return this.statusOf(tenant, view, offsetMs, missing);
    throw new QueueError("not_found", "no definition has been published for this queue");
  }

  async list(tenant: string, page: PageBounds) {
    const { missing } = page;
    const options = { missing, shards: [definitionShard] };
    const survey = await ShardSurvey.open(this.context.shards.routes, options);
    const [found] = await survey.results(definitionsQuery, pageArgs(tenant, page));
    if (!found) return { definitions: [], next: null };
    const { items, next } = mergePage(
      [found.views],
      page,
      ({ queue }) => queue,
      definitionViewBytes,
    );
    const statuses = inGroups(items, (view) =>
      this.statusOf(tenant, view, found.wallMs - found.nowMs, missing),
    );
    return { definitions: await statuses, next };
  }

  /** Discards the overrides. @throws QueueError not_found */
  async reset(tenant: string, queue: string): Promise<DefinitionStatus> {
    await this.apply(tenant, await this.get(tenant, queue), false);
    return this.get(tenant, queue);
  }

  /** Removes a definition with all that it has declared. @throws QueueError not_found */
  async remove(tenant: string, queue: string): Promise<void> {
    await this.get(tenant, queue);
    const content = async () => emptyContent;
    await this.publish(tenant, "deploy", [
      { queue, version: emptyVersion, content, denial: () => null },
    ]);
    const view = await this.get(tenant, queue);
    if (view.version === emptyVersion) await this.change(tenant, view, "drop");
  }

  private async statusOf(
    tenant: string,
    view: DefinitionView,
    offsetMs: number,
    missing?: MissingShards,
  ) {
    const seenMs = lastSeenMs(view);
    const seenAtMs = seenMs === null ? null : Math.round(seenMs + offsetMs);
    return { ...view, seenAtMs, overrides: await this.overridesOf(tenant, view, missing) };
  }

  private overridesOf(
    tenant: string,
    view: DefinitionView,
    missing?: MissingShards,
  ): Promise<string[]> {
    return new DeclaredObjects(this.context, tenant, view.queue).overrides(
      parseContent(targetOf(view)),
      missing,
    );
  }

  private async read(tenant: string, queues: readonly string[]) {
    const { shards } = this.context;
    const { views, nowMs, wallMs } = await shards.query(definitionShard, definitionsQuery, {
      tenant,
      queues,
    });
    return {
      byQueue: new Map(views.map((view) => [view.queue, view])),
      nowMs,
      offsetMs: wallMs - nowMs,
    };
  }
}
