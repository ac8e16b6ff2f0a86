/** Constants of the client SDK (see index.ts). */

const MiB = 1024 * 1024;

export const clientConstants = {
  /** Create frames sent and not yet acknowledged, and their payload bytes. */
  clientWindowFrames: 32,
  /**
   * How long an idle HTTP connection is kept, as in fetch. It is below the usual timeouts of servers
   * and proxies, because a request on a connection that they are closing has an unknown outcome.
   */
  clientIdleConnectionMs: 4000,
  clientWindowBytes: 16 * MiB,
  /**
   * Payload bytes per create or result frame, unless a single payload is larger. A payload over the
   * server's limit thus cannot fail a frame that carries other tasks.
   */
  clientFrameBytes: 1 * MiB,
  /** Payload bytes after which a worker lets results leave before it starts more handlers. */
  clientStartBytes: 1 * MiB,
  /**
   * Largest message that the SDK receives: one task with the largest configurable payload, its
   * fields and the results of its dependencies.
   */
  clientMessageBytes: 10 * MiB,
  /** Bytes that the CLI reads beyond the largest payload, for whitespace and a workflow's fields. */
  clientInputSlackBytes: 64 * 1024,
  /**
   * Tasks and payload bytes that a producer queues for the window before it fails with
   * `overloaded`.
   */
  clientWaitingTasks: 262_144,
  clientWaitingBytes: 64 * MiB,
  /** Tasks that one worker holds: running, prefetched, or finished but not yet settled. */
  clientHeldTasks: 4096,
  /** The delay of the heartbeat that extends an initial lease to its full length. */
  clientFirstHeartbeatMs: 1_000,
  /** Timer lag that indicates a handler blocking the event loop, in an error message. */
  clientStallMs: 10_000,
  /**
   * A task starts only if its lease was granted or renewed within this time, and within a tenth of
   * its length. Otherwise it is renewed first, since its handler may block the event loop.
   */
  clientFreshLeaseMs: 10_000,
  /** The longest interval between heartbeats over HTTP, where only they reveal a cancellation. */
  clientCancelPollMs: 2_000,
  /** Interval between progress reports. A busy handler costs about one message per second. */
  clientProgressMs: 1_300,
  /** How long a handler's output is collected before it is sent. */
  clientOutputMs: 100,
  /** The characters of one chunk. Escaped and encrypted, they still fit `outputChunkBytes`. */
  clientOutputChars: 8_192,
  /** Initial and maximum backoff before reconnecting or resending. */
  clientBackoffMs: 100,
  clientBackoffMsMax: 10_000,
  /** Timeout for a node's response to the hello, after which another node is tried. */
  clientHelloMs: 3_000,
  /** Clusters per producer or worker. Each needs its own connection and claims. */
  clientClusters: 64,
  /** How long a client waits at startup for endpoints whose cluster is not yet known. */
  clientIdentifyMs: 500,
  /** How long a discovered gRPC address may take to accept a connection before HTTP is used. */
  clientReachMs: 1_000,
  /** The duration of one long poll, which is below the idle timeout of common proxies. */
  clientPollSeconds: 25,
  /** The maximum number of HTTP batches of new tasks that one client has in flight. */
  clientHttpFrames: 8,
  /**
   * With several clusters: the time without a response after which tasks fail over to the others,
   * and the delay before the skipped cluster is probed with a task. The delay doubles up to
   * `clientBackoffMsMax`.
   */
  clientFailoverMs: 600,
  clientFailoverProbeMs: 100,
  /** Longest wait of an HTTP claim while a cluster is down, before that cluster is tried again. */
  clientFailbackSeconds: 2,
  /**
   * Task locations that a multi-cluster HTTP client caches. For other tasks it queries all
   * clusters.
   */
  clientTaskLocations: 16_384,
  /**
   * Ping interval and ping timeout of a stream's connection. A hung node is thus detected while
   * calls are still pending, and their tasks go to another node.
   */
  clientPingMs: 500,
  clientPingTimeoutMs: 3_500,
  /**
   * Silence after which a client asks other nodes whether its node still leads: longer than a ping
   * round trip and an election. Then the timeout of that check, and the number of nodes asked.
   */
  clientSuspectMs: 700,
  clientLeaderCheckMs: 1_000,
  clientLeaderCheckNodes: 4,
  /** In a cluster with more nodes, clients that discover it spread over the shards' leaders. */
  clientSpreadNodes: 5,
  /**
   * Interval between checks for received bytes. A silent connection is closed up to this much
   * later.
   */
  clientIdleCheckMs: 250,
  /**
   * Consecutive `no_leader` errors after which a client tries another node, since this one may be partitioned, and the equivalent duration for a worker's heartbeats. With backoff the attempts
   * take 1.5 to 3 s, longer than an election.
   */
  clientNoLeaderAttempts: 6,
  clientNoLeaderMs: 2_000,
  /** How long an idle stream must last for the reconnect backoff to reset. */
  clientSteadyMs: 5_000,
  /** Time without an ack after which a client may consider its stream dead. */
  clientAckMs: 10_000,
  /**
   * Time without an HTTP response after which the client probes the node, and the timeout of that
   * probe. Both must be short because the caller is waiting.
   */
  clientProbeMs: 400,
  /** How long requests avoid an unresponsive node. */
  clientAvoidNodeMs: 5_000,
  /** Time after which a node that accepts no HTTP connection is tried through the proxy, if any. */
  clientConnectMs: 2_000,
  /**
   * Time without a working connection after which a client reports which addresses fail and why.
   * The interval between reports doubles up to the maximum.
   */
  clientOutageReportMs: 3_000,
  clientOutageReportMsMax: 60_000,
  /**
   * How long a handler has to end after a time limit or a stopping worker aborts it, before its
   * task is retried or returned anyway.
   */
  clientAbortGraceMs: 2_000,
  /**
   * The default time that a stopping worker gives its handlers, and how long it then waits for the
   * last acknowledgements. clients/typescript/worker/shutdown.ts shows how they add up to less than 30 s.
   */
  clientGraceSeconds: 20,
  clientStopAckMs: 5_000,
  /**
   * How long a worker waits for its own signal after one has ended a handler's child process.
   * systemd and Heroku signal all processes, in no fixed order.
   */
  clientSignalWaitMs: 2_000,
  /** How long the workers of a process may delay a signal that ends it, to hand back their tasks. */
  clientExitMs: 1_000,
  /** How often, and at which interval, a new worker checks whether others on its machine have died. */
  clientPredecessorChecks: 30,
  clientPredecessorCheckMs: 1_000,
  /** The duration of a worker's long poll over HTTP. A stopping worker waits for its end. */
  clientClaimSeconds: 2,
  /** How long a stopping worker waits for that before it aborts the request. */
  clientClaimGraceMs: 3_000,
  /** The longest delay between the connection attempts of a stopping worker. */
  clientStopBackoffMsMax: 250,
  /**
   * The minimum number of tasks that a worker claims without prefetching while tasks of limited
   * queues wait, so that the round robin over queues and shards reaches them.
   */
  clientUnbufferedTasksMin: 16,
  /** How long a task that a worker has prefetched by itself may wait before it is released. */
  clientPrefetchMs: 200,
  /** The payload bytes that a worker prefetches by itself, estimated from the previous claim. */
  clientPrefetchBytes: 1 * MiB,
  /** The consecutive claims that must justify a prefetch: at first, and after a release. */
  clientPrefetchClaims: 8,
  clientPrefetchRetryClaims: 64,
  /** The shortest lease with which a worker prefetches by itself; its node must release it first. */
  clientPrefetchLeaseMs: 5_000,
  /** Delay between ending a client's stream and closing its connection. */
  clientLingerMs: 1_000,
  /**
   * Largest HTTP response that the SDK and CLI read. The largest claim page, with every byte
   * escaped, needs three quarters of it. Guards against servers that send without end.
   */
  clientResponseBytes: 64 * MiB,
  /** Redirects that the SDK follows for one request. */
  clientRedirects: 3,
  /** Minimum time before a token provider is called again, even if servers reject its token. */
  clientTokenMs: 5_000,
  /** Minimum time between two reloads of the TLS settings for HTTP requests. */
  clientTlsReloadMs: 1_000,
  /** Timeout of a function that provides the TLS settings. */
  clientTlsWaitMs: 10_000,
  /** Sets of TLS credentials that the SDK caches for gRPC. Each rotation adds one. */
  clientTlsCredentials: 64,
  /** Timeout of a token provider, after which the connection is retried. */
  clientTokenWaitMs: 60_000,
  /** How long the SDK trusts a member list, so that a token is never sent to a stale address. */
  clientMembersMs: 60_000,
  /** Time without a task after which an idle worker reports its queues as drained. */
  clientDrainedMs: 100,
  /**
   * Tasks that enqueueStream has read from its source but whose outcome it has not yet reported.
   */
  clientStreamTasks: 4096,
  /** How long a sandboxed handler has to end after its signal is aborted, before it is killed. */
  sandboxKillMs: 500,
  /** The time limit for loading a sandbox's module, and how long an idle sandbox is kept. */
  sandboxLoadMs: 60_000,
  sandboxIdleMs: 60_000,
  /** The interval at which a sandbox process checks its memory, and whether the worker is alive. */
  sandboxWatchMs: 50,
  /**
   * The resident memory that a sandbox process may use beyond its limit, for the young generation,
   * the threads of Node.js, and Buffers that await collection.
   */
  sandboxSlackMb: 128,
  /** Progress reports and log lines that a sandbox sends. Further ones are merged or dropped. */
  sandboxReportsPerSecond: 2_000,
  /**
   * The requests for steps that one worker has in flight, and the items and characters of each. With larger
   * requests, worker and node would take turns instead of working at the same time.
   */
  clientStepRequests: 8,
  clientStepItems: 250,
  clientStepChars: 1 * MiB,
  /** Interval at which a handler's waits are checked while its task is not suspended. */
  clientStepPollMs: 1_000,
  clientStepPollMsMin: 20,
  /** The longest interval of the check for a cancel, whose notice a worker may miss. */
  clientStepCancelPollMs: 5_000,
  /**
   * The least time for which a replay waits for a step that was first called after other work, and the time
   * in which a branch must call its compensation once the handler has ended.
   */
  clientStepLeadMs: 1_000,
  /** Added to the time for which an execution waits, after the last one was suspended too early. */
  clientStepGraceMs: 100,
  /** The number of pending children from which a handler that only collects them is resumed less often. */
  clientCoalescedChildren: 8,
  /** The executions that a worker keeps for each handler slot, and at least. */
  clientParkedPerSlot: 10,
  clientParkedMin: 100,
  /** How often a worker with parked executions looks for stalled handlers, and when one is that. */
  clientHandlerStallCheckMs: 500,
  clientHandlerStallMs: 1_000,
  clientHandlerStallWarningMs: 10_000,
  /** How long the steps of a handler that has ended may take to finish and be stored. */
  clientStepDrainMs: 5_000,
  /** The same for work that the next attempt would repeat. It may be waiting for the branch that has failed. */
  clientStepWorkDrainMs: 300_000,
  /**
   * How long a step may run after a cancel or the failure of another branch, before it is aborted. An abort
   * closes a connection, but does not stop the remote service, so a refund could overtake its charge.
   */
  clientStepCancelGraceMs: 10_000,
  /** For how long a running compensation keeps work from beginning, and the reverse. */
  clientStepExclusiveMs: 30_000,
  /** How long a task is postponed if the server cannot accept a step, such as a child beyond a quota. */
  clientStepPostponeSeconds: 5,
  /** How long a closing or pausing BullMQ object waits for a server that does not respond. */
  bullmqStopMs: 5_000,
  /** How long even a `Queue` that fails fast waits while some node responds, as in an election. */
  bullmqElectionMs: 3_000,
  /** The interval at which a `Queue` whose calls fail checks whether the outage has ended. */
  bullmqOfflineProbeMs: 250,
  /** Up to this difference from the server's clock, due times are sent as BullMQ computes them. */
  bullmqClockSkewMs: 1_000,
  /** The interval at which an idle BullMQ worker under a fake clock looks for due jobs. */
  bullmqFakePollMs: 20,
  /** The numeric job ids that a fast producer reserves ahead, and how long it may use them. */
  bullmqReservedIds: 4096,
  bullmqReservedIdsMs: 1_000,
  /** Time in which a BullMQ worker takes none of the jobs claimed for it, before they are released. */
  bullmqSpareMs: 100,
  bullmqClaimRetryMs: 1_000,
  /** The claimed jobs that one BullMQ worker can settle without reading them first. */
  bullmqHeldJobs: 16_384,
  /** The start of the worker ids of BullMQ's `Worker`s. */
  bullmqWorkerPrefix: "bullmq/",
  /** The jobs of which one BullMQ object remembers that it has reported them as missing. */
  bullmqMissingJobs: 1_024,
  /** The interval between a worker's searches for jobs past their `age`, and the jobs of each. */
  bullmqAgeSearchMs: 100,
  bullmqAgeSearchJobs: 10_000,
  /** How long a BullMQ worker that has died stays in its queue's list of workers. */
  bullmqPresenceMs: 60_000,
  /** Links per span. OpenTelemetry keeps 128 by default. */
  clientSpanLinks: 127,
} as const;
