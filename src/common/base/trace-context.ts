/** W3C Trace Context, as tasks and requests carry it: https://www.w3.org/TR/trace-context/ */

/** The identity of a span, as propagated to other processes. */
export interface SpanIdentity {
  /** 32 hexadecimal digits. */
  readonly traceId: string;
  /** 16 hexadecimal digits. */
  readonly spanId: string;
  /** Bit 0: the trace is sampled. */
  readonly traceFlags: number;
}

const traceParentPattern =
  /^(?!ff)[\da-f]{2}-(?!0{32})([\da-f]{32})-(?!0{16})([\da-f]{16})-([\da-f]{2})(?:-.*)?$/u;
const traceStatePattern = /^[\x20-\x7e]{1,512}$/u;

/** Parses a `traceparent`. Returns null if it is invalid, which the standard says to ignore. */
export function parseTraceParent(text: string | undefined): SpanIdentity | null {
  if (text === undefined) return null;
  const [, traceId, spanId, flags] = traceParentPattern.exec(text) ?? [];
  if (traceId === undefined || spanId === undefined || flags === undefined) return null;
  return { traceId, spanId, traceFlags: Number.parseInt(flags, 16) };
}

/**
 * Formats a `traceparent`. Returns "" for invalid ids, such as those of an OpenTelemetry API
 * without a provider.
 */
export function formatTraceParent({ traceId, spanId, traceFlags }: SpanIdentity): string {
  const flags = (traceFlags & 0xff).toString(16).padStart(2, "0");
  const text = `00-${traceId}-${spanId}-${flags}`;
  return traceParentPattern.test(text) ? text : "";
}

/** Returns whether a task can store this `tracestate`. A trace also works without one. */
export function isTraceState(text: string): boolean {
  return traceStatePattern.test(text);
}

export function isSampled({ traceFlags }: SpanIdentity): boolean {
  return (traceFlags & 1) === 1;
}
