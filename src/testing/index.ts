/**
 * The test kit, published as `quorumq-server/testing` for both `import` and `require`.
 *
 * - `createTestServer` starts a real server in the test's process, with a clock that the test moves.
 * - `runHandler` calls the handler of one definition without a server.
 *
 * @module
 */

export type { TestServerOptions } from "./options.ts";
export { type HandlerRun, type RunHandlerOptions, runHandler } from "./run-handler.ts";
export type { RecordedStep, StepOptions } from "./step-types.ts";
export { createTestServer, type EnqueuedFilter, type TestServer } from "./test-server.ts";
