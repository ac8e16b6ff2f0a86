/**
 * How suitable a node is as a leader. A `full` node has no disk space for tasks. An `impaired` node
 * is unhealthy (leader-health.ts) or was recently full. A `stopping` node is shutting down, and must not
 * become a voter either. The numbers are sent between nodes.
 */
export const eligibilities = { full: 0, eligible: 1, impaired: 2, stopping: 3 } as const;

export type Eligibility = (typeof eligibilities)[keyof typeof eligibilities];

/** Returns whether a node may transfer leadership to `other`. A slow leader beats a full or stopping one. */
export function mayTakeOver(other: number, own: Eligibility): boolean {
  return (
    other === eligibilities.eligible ||
    (other === eligibilities.impaired &&
      (own === eligibilities.full || own === eligibilities.stopping))
  );
}
