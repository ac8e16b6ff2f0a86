/**
 * codeQ's topics. A topic is a queue that was configured through codeQ's route. Its policy is
 * derived from the queue's settings, which other routes can change too. Only the topic's version,
 * timestamps and priority tiers are stored in addition.
 */
import type { QueueSettings } from "./task/queue-settings.ts";

/**
 * A topic's version (from 1), its creation and modification times in Unix ms, and the priority tiers
 * as they were given: codeQ's 9 and 10 are both priority 9.
 */
export type TopicVersion = readonly [
  version: number,
  createdMs: number,
  changedMs: number,
  tiers: readonly number[],
];

export interface TopicSettings extends QueueSettings {
  readonly topic?: TopicVersion;
}

/** Marker that turns a topic back into a plain queue. */
export const noTopic: TopicVersion = [0, 0, 0, []];

/**
 * Returns the settings to store for a queue, or null if it has none. Changing a topic's settings
 * increments its version.
 * @param next - the new settings; they include `topic` if they come from codeQ's route, which sets
 *   the version itself
 */
export function settingsWithTopic(
  next: TopicSettings | null,
  current: TopicSettings | null,
  nowMs: number,
): TopicSettings | null {
  if (next === null) return null;
  const { topic = current?.topic, ...settings } = next;
  if (topic === undefined || next.topic !== undefined) {
    if (next.topic?.[0] !== 0) return next;
    return Object.keys(settings).length === 0 ? null : settings;
  }
  const [version, createdMs, , tiers] = topic;
  return { ...settings, topic: [version + 1, createdMs, nowMs, tiers] };
}
