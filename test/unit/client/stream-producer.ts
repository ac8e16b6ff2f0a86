/** The producer inside a client, for tests of what the client does not expose. */
import {
  createProducerStream,
  type ProducerStreamOptions,
} from "../../../src/client/producer/producer-stream.ts";
import { StreamProducer } from "../../../src/client/producer/stream-producer.ts";
import { createClientEffects } from "../../../src/client/system.ts";

export function openProducer(options: ProducerStreamOptions) {
  const effects = createClientEffects();
  const producer = new StreamProducer({ effects }, (events) =>
    createProducerStream({ ...options, effects, events }),
  );
  const enqueue = (queue: string, payload: unknown) =>
    producer.enqueueAs((task) => task, queue, payload);
  return Object.assign(producer, { enqueue });
}
