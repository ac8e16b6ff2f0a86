/** Constants for elections and ownership (see index.ts). */

const KiB = 1024;
const MiB = 1024 * KiB;

export const electionConstants = {
  /** Elections per tenant in a shard. Clients choose the names. */
  elections: 10_000,
  /** Candidates per election. */
  electionCandidates: 1_000,
  /** Length of a candidate's name and size of its value, which is meant for an address. */
  candidateChars: 128,
  electionValueBytes: 1 * KiB,
  /** Elections, or candidates, in one request. */
  electionItems: 1_000,
  /** How long a lease lasts without renewal. Below one second, any pause would end a term. */
  holdSecondsMin: 1,
  holdSecondsMax: 3_600,
  holdSeconds: 5,
  /**
   * How long a candidate that is not the leader counts as present. It refreshes three times as
   * often, and whenever it campaigns.
   */
  candidateMs: 30_000,
  /** Undelivered notifications per election, and the size limit of one. */
  electionNotifications: 1_000,
  notificationBytes: 64 * KiB,
  /** Notifications per election whose handlers failed. The oldest is dropped first. */
  failedNotifications: 100,
  /** Notifications and bytes per response. A single notification may exceed the byte limit. */
  notificationsPerResponse: 100,
  notificationResponseBytes: 1 * MiB,
  /** Longest wait for a change in an election. */
  electionWaitSecondsMax: 30,
  /** Election watches per node, counted once per request and election. */
  watchedElections: 200_000,
  /** Poll interval for elections of which this node has no replica. */
  electionPollMs: 250,
  /** Groups per tenant in a shard, and members and resources per group. All are held in memory. */
  groups: 1_000,
  groupMembers: 1_000,
  groupResources: 10_000,
  /**
   * Delay between the first new member or resource and the rebalance. Processes that start together
   * can all join first, so that resources do not move once per process.
   */
  rebalanceDelayMs: 200,
  ownerWeightMax: 100,
  /**
   * Rows of elections or groups that one command changes before it leaves the rest to the next, and
   * the resources that are read in the time of one such change. Replicas must agree on both.
   */
  namedObjectRows: 1_000,
  resourcesPerRow: 5,
  /** Commands per shard into which one renewal of memberships is split. */
  renewalCommands: 20,
} as const;
