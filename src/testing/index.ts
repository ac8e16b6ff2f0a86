/**
 * The test kit, published as `quorumq-server/testing` for both `import` and `require`.
 *
 * - `createTestServer` starts a real server in the test's process, with a clock that the test moves.
 * - `runHandler` calls the handler of one definition without a server.
 *
 * @module
 */

import { sdkVersion } from "../clients/typescript/index.ts";
import { sdkVersion as ownVersion } from "../clients/typescript/version.ts";

// The build takes the first from the application's `quorumq`, and bundles the second. The kit relies
// on the SDK's internals, and a peer range cannot require the same version without stopping installs.
if (sdkVersion !== ownVersion) {
  throw new Error(
    `quorumq-server ${ownVersion} cannot test with quorumq ${sdkVersion}: install the same version of both`,
  );
}

export type { EnqueuedFilter, TestServerOptions } from "./options.ts";
export { type HandlerRun, type RunHandlerOptions, runHandler } from "./run-handler.ts";
export type { RecordedStep, StepOptions } from "./step-types.ts";
export { createTestServer, type TestServer } from "./test-server.ts";
