/** OpenTelemetry constants (see index.ts). */
export const telemetryConstants = {
  /**
   * Traces that a span refers to: its parent and 127 links. OpenTelemetry keeps 128 links by
   * default.
   */
  spanTraces: 128,
  /** Claimed tasks whose trace context a node remembers; about 200 bytes each. */
  tracedClaims: 16_384,
  /**
   * How long a stopping node waits for the collector. An unreachable collector must not delay
   * shutdown.
   */
  telemetryStopMs: 1_000,
};
