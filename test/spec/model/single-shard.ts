/** single-shard-queues.md: where their tasks are, their order, and who may feed them. */
import { homeShardOfQueue } from "../../../src/common/base/task/home-shard.ts";
import { specTenant } from "../product/http-api.ts";
import { Difference, type Feature } from "./model.ts";
import { running } from "./running.ts";
import type { QueueSettings, Task } from "./task.ts";

function targetsOf({ copyTo = [], deadLetterQueue }: QueueSettings): string[] {
  return [...copyTo.map((text) => text.replace(/=.*/, "")), deadLetterQueue ?? []].flat();
}

/** Returns whether a client's request has put the task at its place in the queue. */
const isListed = ({ origin, cause }: Task) => origin === "client" && cause === "create";

const optionsOf = ({ fields: { payload, attributes, tags, ...options } }: Task) =>
  JSON.stringify(options);

export const singleShard: Feature = (model) => {
  const isSingleShard = (queue: string) => model.settings(queue).singleShard === true;
  const homeOf = (queue: string) => homeShardOfQueue(specTenant, queue, model.shards);

  /** Returns whether, after a change, tasks of a single-shard queue could reach an ordered one. */
  function feedsOrderedQueue(changed: string, next: QueueSettings): boolean {
    const settingsOf = (queue: string) => (queue === changed ? next : model.settings(queue));
    return [changed, ...model.queues.keys()].some((source) => {
      if (!settingsOf(source).singleShard) return false;
      const reached = new Set(targetsOf(settingsOf(source)));
      for (const queue of reached) reached.add(settingsOf(queue).deadLetterQueue ?? queue);
      return [...reached].some((queue) => queue !== source && settingsOf(queue).ordered);
    });
  }

  return {
    forbidsSettings(queue, settings) {
      const [was, is] = [isSingleShard(queue), settings.singleShard === true];
      if (was && settings.singleShard === undefined) return true;
      if (!is && (settings.eventLogSize || settings.maxCompleted || settings.maxFailed))
        return true;
      if (was !== is && model.tasks.some((task) => task.queue === queue)) return true;
      const isAway = (task: Task) => task.queue === queue && task.shard !== homeOf(queue);
      if (is && running(model, isAway).length > 0) return true;
      if (model.shards > 1 && feedsOrderedQueue(queue, settings)) return true;
      const isFed =
        [...model.queues.values()].some((other) => targetsOf(other).includes(queue)) ||
        model.futureTasks().some((fields) => fields.queue === queue);
      return model.shards > 1 && ((is && isFed) || targetsOf(settings).some(isSingleShard));
    },

    needsHomeShard: ({ queue }, isUnique) => model.shards > 1 && !isUnique && isSingleShard(queue),

    moved(task, _from, cause) {
      if (cause !== "create" || !isSingleShard(task.queue)) return;
      if (task.shard !== homeOf(task.queue))
        throw new Difference("home shard", `${task.name} is in shard ${task.shard}`);
    },

    /** claims.ts checks the order between requests. Within one, equal options keep theirs. */
    checkDelivery(task, _delivery, { passedOver }) {
      if (!isSingleShard(task.queue) || !isListed(task)) return;
      for (const other of model.tasks.slice(0, model.tasks.indexOf(task))) {
        const isRival = passedOver.includes(other) && isListed(other) && other.step === task.step;
        const isAlike = other.queue === task.queue && other.priority === task.priority;
        if (isRival && isAlike && optionsOf(other) === optionsOf(task))
          throw new Difference("order", `${task.name} started before ${other.name}`);
      }
    },
  };
};
