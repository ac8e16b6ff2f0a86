/** The records of the deprecated HTTP client, for the commands that still use it. */

import type { HttpClient } from "../client/deprecated/http-client.ts";

type Returned<Call extends keyof HttpClient> = Awaited<ReturnType<HttpClient[Call]>>;

export type QueueRecord = Returned<"queue">;
export type ElectionRecord = Returned<"election">;
export type LimitRecord = Returned<"limit">;
export type LimitKeyRecord = Returned<"limitKey">;
export type RerunResult = Returned<"redrive">;
export type TaskRecord = Returned<"getTask">;
export type ResultRecord = Returned<"complete">;
export type ScheduleRecord = Returned<"schedule">;
export type WorkflowRecord = Returned<"workflow">;
export type WorkflowSummary = Returned<"listWorkflows">["workflows"][number];
export type RequestedRunRecord = Returned<"runSchedule">;
export type BlockedKeyRecord = Returned<"listBlockedKeys">["keys"][number];
export type QueueSettingsRecord = Returned<"queueSettings">;
export type NodeHealth = Returned<"health">;

export async function* iteratePages<Key extends string, Item>(
  key: Key,
  fetchPage: (options: object) => Promise<Record<Key, readonly Item[]> & { cursor: unknown }>,
): AsyncGenerator<Item> {
  for (let page = await fetchPage({}); ; page = await fetchPage({ cursor: page.cursor })) {
    yield* page[key];
    if (page.cursor === undefined) return;
  }
}
