/** The kinds and states of durable steps. Their indexes are stored, so both lists are append-only. */
export const stepKinds = ["run", "variable", "sleep", "signal", "child"] as const;
export const stepStates = ["waiting", "completed", "failed", "timed_out"] as const;
