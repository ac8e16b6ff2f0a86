/**
 * Detects a hung node: a connection on which no bytes arrive although it is pinged. If the client's
 * own event loop was blocked, nothing was read either, and the node is not at fault. Timers run
 * before pending reads, so a check that runs late defers the decision to the next one. The
 * keepalive of grpc-js uses a plain timer and cannot distinguish the two cases.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { ClientEffects } from "../system.ts";

export interface WatchedConnection {
  /** Bytes received so far. */
  readonly bytesRead: number;
  destroy(): void;
  once(event: "close", listener: () => void): unknown;
}

const { clientIdleCheckMs: checkMs } = constants;
const silenceMs = constants.clientPingMs + constants.clientPingTimeoutMs;

/**
 * Destroys the connection if no bytes arrive within the time for a ping and its response.
 * @param quiet - called repeatedly, well before that, while no bytes arrive
 */
export function watchConnection(
  connection: WatchedConnection,
  { clock, timers }: Pick<ClientEffects, "clock" | "timers">,
  quiet: () => void = () => undefined,
): void {
  let lastReadMs = clock.monotonicMs();
  let bytes = connection.bytesRead;
  let isDeferred = false;
  let timer: TimerHandle;

  function arm(): void {
    const dueMs = clock.monotonicMs() + checkMs;
    timer = timers.after(checkMs, () => check(dueMs));
    timer.unref?.();
  }

  function check(dueMs: number): void {
    const nowMs = clock.monotonicMs();
    if (connection.bytesRead !== bytes) {
      bytes = connection.bytesRead;
      lastReadMs = nowMs;
      isDeferred = false;
    } else if (nowMs - lastReadMs >= silenceMs) {
      if (isDeferred || nowMs - dueMs < checkMs) {
        connection.destroy();
        return;
      }
      isDeferred = true;
    } else if (nowMs - lastReadMs >= constants.clientSuspectMs && nowMs - dueMs < checkMs) {
      quiet();
    }
    arm();
  }

  arm();
  connection.once("close", () => timer.cancel());
}
