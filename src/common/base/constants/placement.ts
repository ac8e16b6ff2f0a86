/** Constants of shard placement (see index.ts). */
export const placementConstants = {
  /** How often the controller checks its leadership and its timers, and retries a failed step. */
  placementTickMs: 1_000,
  /** Replicas that one node receives at a time. More would only share its disk and network. */
  movesPerNode: 2,
  /** Attempts of an edit of the table that loses the race against other changes. */
  placementEditAttempts: 20,
  /** How often a shard's leader compares its group with the assignment. */
  reconcileMs: 200,
  /** The pause between a node's surveys: usually, while a shard lacks its margin, and while joining. */
  surveyMs: 5_000,
  surveyShortMs: 1_000,
  surveyJoiningMs: 250,
  /** How long a voter may take to store the leader's log. It is below `nodeReportMs`. */
  surveySyncMs: 500,
  /** The pause before a survey that has met a change of leader is repeated. */
  surveyRepeatMs: 250,
  /** How long a ready node stays so while a shard whose majority it reaches has no leader. */
  electionGraceMs: 5_000,
  /** How long the dry run of a recovery decides which nodes may count as lost. */
  recoveryDryRunMs: 3_600_000,
  /** How long a recovery without a dry run waits for nodes that are only restarting. */
  recoveryWaitMs: 10_000,
  /** How long the store of a dropped replica stays open for the reads in progress. */
  dropDelayMs: 1_000,
  /** How long it stays at most for a backup that is reading it. The shard cannot return meanwhile. */
  dropBackupWaitMs: 900_000,
  /** The pause after a replica could not be created, as on a full disk. */
  createRetryMs: 2_000,
  /** Consecutive failed transfers of a snapshot after which its receiver counts as refusing it. */
  snapshotAttempts: 3,
  /** The pause between further attempts. Failures are forgotten after three pauses without one. */
  snapshotRetryMs: 5_000,
  /** How long the new replica of a connected node may be silent before that counts as a refusal. */
  silentReplicaMs: 30_000,
  /** For how long the planner avoids a node that has refused a shard: at least, and at most. */
  refusalMs: 60_000,
  refusalMsMax: 3_600_000,
  /** How often a leader measures its store. Each 10 MiB add a second, because every file is visited. */
  storeMeasureMs: 10_000,
  /** The lowest rate of snapshots that an operator can set. Below it, transfers would time out. */
  moveBytesPerSecondMin: 1024,
  /** How long a restarted node waits for the tables of peers that neither connect nor refuse. */
  startupCheckMs: 3_000,
  /** The pause after a node without replicas could not read the settings. */
  settingsMirrorRetryMs: 200,
  /** The minimum interval between a node's notices of activity in its shards. */
  activityNoticeMs: 1_000,
  /** The time without a notice after which jobs stop polling. It exceeds the longest job interval. */
  activityQuietMs: 15_000,
  /** Bytes from other nodes that may wait for a shard process: two full append channels. */
  relayWaitingBytes: 64 * 1024 * 1024,
  /** Relayed bytes for which a shard process gets credit at a time. */
  relayCreditBytes: 64 * 1024,
  /** How often the processes of a node exchange their charges against rate limits. */
  rateExchangeMs: 50,
  /** Size limit of the files that hold a table. One of 256 nodes and shards takes about 100 KiB. */
  placementFileBytes: 1024 * 1024,
  /**
   * How long an empty hash-routed node waits for peers that neither connect nor refuse, before it
   * creates its shard, and how often it checks. A dial times out after 2 s.
   */
  shardBootstrapWaitMs: 5_000,
  shardBootstrapPollMs: 25,
  /** Member polls for which an unlisted node is dialed after it has asked to join. */
  candidatePolls: 30,
  /** Leadership transfers per node and balancing round. A hung target stalls only these shards. */
  balanceTransfers: 4,
} as const;
