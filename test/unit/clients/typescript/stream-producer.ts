/** The producer inside a client, for tests of what the client does not expose. */
import {
  createProducerStream,
  type ProducerStreamOptions,
} from "../../../../src/clients/typescript/producer/producer-stream.ts";
import { StreamProducer } from "../../../../src/clients/typescript/producer/stream-producer.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";

export function openProducer(options: ProducerStreamOptions) {
  const effects = options.effects ?? createClientEffects();
  const producer = new StreamProducer({ effects }, (events) =>
    createProducerStream({ ...options, effects, events }),
  );
  const enqueue = (queue: string, payload: unknown) =>
    producer.enqueueAs((task) => task, queue, payload);
  return Object.assign(producer, { enqueue });
}
