/**
 * Injected into the SDK and the test kit: esbuild replaces each of these globals by the export of
 * its name, so that fake timers do not affect bundled libraries such as grpc-js.
 */
export {
  realClearTimeout as clearInterval,
  realClearTimeout as clearTimeout,
  realNextTick as "process.nextTick",
  realQueueMicrotask as queueMicrotask,
  realSetImmediate as setImmediate,
  realSetInterval as setInterval,
  realSetTimeout as setTimeout,
} from "../../src/clients/typescript/real-time.ts";
