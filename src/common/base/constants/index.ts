/**
 * The size limits and timeouts of the system, each with its unit and its reason. A feature may keep
 * those that only it uses in its `constants.ts`. If a value is configurable, the constant is the
 * default and `*Max` is the highest accepted value. On a small machine, budget.ts lowers the bounds
 * on memory and connections.
 */

import { clientConstants } from "./client.ts";
import { electionConstants } from "./elections.ts";
import { identityConstants } from "./identity.ts";
import { importConstants } from "./import.ts";
import { outboundConstants } from "./outbound.ts";
import { placementConstants } from "./placement.ts";
import { scheduleConstants } from "./schedules.ts";
import { stepConstants } from "./steps.ts";
import { telemetryConstants } from "./telemetry.ts";
import { tenancyConstants } from "./tenancy.ts";
import { sharedTransactionConstants } from "./transactions.ts";
import { webhookConstants } from "./webhooks.ts";

export const KiB = 1024;
export const GiB = 1024 * 1024 * 1024;
export const MiB = 1024 * KiB;

export const constants = {
  /** Default payload size limit. A task is a message, not a file. */
  payloadBytes: 1 * MiB,
  payloadBytesMax: 8 * MiB,
  /** The JSON text of a task's attributes. They are rewritten with every update. */
  attributesBytes: 256 * KiB,
  /** The events that a queue's log may be set to keep. */
  eventLogSizeMax: 1_000_000,
  /** The finished tasks that a queue may be set to retain by count. */
  retainedCountMax: 1_000_000_000,
  /** Size limit of a failed task's error. Its result has the limit of a payload. */
  errorBytes: 1 * MiB,
  /** Size limit of an HTTP body, on both single and batch routes. */
  bodyBytes: 8 * MiB,
  /** Bytes of one gRPC message from a client, unless `messageBytesFor` needs more. */
  grpcMessageBytes: 8 * MiB,
  /** Items in one HTTP batch. */
  batchItems: 1000,
  /**
   * The minimum retention of a unique task with a client-generated id, in ms. Its record is what
   * keeps a retry from creating a second task. The SDK retries for half of this time.
   */
  uniqueRetainedMs: 60_000,
  /**
   * How long after its creation retention by count keeps a task whose create may be repeated, in ms.
   * It covers the retries of the SDK and of the CLI. A relay extends a shorter retention by time to it.
   */
  repeatedCreateMs: 600_000,
  /** The payload bytes of existing unique tasks after which a batch response includes no more. */
  uniqueResponseBytes: 4 * MiB,
  /** Items in a list within a batch item. The longest is a workflow task's `after`. */
  itemListItems: 1_999,
  /** Artifacts per result. */
  artifacts: 32,
  /** Tasks in one claim. */
  claimTasks: 1000,
  /** Size of a claim response or an ack batch over gRPC. By default, clients accept 4 MiB. */
  claimGrpcBytes: 3.5 * MiB,
  /** Encoded size of a claim response over HTTP. */
  claimHttpBytes: 8 * MiB,
  /** Queues named in one claim or Ready. */
  claimQueues: 256,
  queueNameChars: 128,
  workerIdChars: 128,
  idempotencyKeyBytes: 256,
  reasonBytes: 4 * KiB,
  jsonDepth: 64,
  /** Bytes of one UTF-16 code unit in a JSON string if it is escaped. */
  jsonCharBytes: 6,
  /** Fields per object in a request. No route defines more than a dozen. */
  bodyFields: 64,
  priorityMax: 9,
  maxAttemptsMax: 1000,
  leaseSecondsMin: 1,
  leaseSecondsMax: 86_400,
  /** Ten years. A longer delay is probably a typo. */
  delaySecondsMax: 10 * 365 * 86_400,
  claimWaitSecondsMax: 30,
  resultWaitSecondsMax: 60,
  listPage: 1000,
  listRowsExamined: 20_000,
  /**
   * Bytes of task records that each shard reads for one page of a list by tag before ending the
   * page.
   */
  listTagBytes: 32 * MiB,
  /** Bytes of items after which a list page ends early. */
  listBytes: 4 * MiB,
  /** Tasks per block, that is, consecutive ids that share a row. The offset is one byte. */
  blockTasks: 256,
  /** Bytes of a block's records. It holds any gRPC message, as a create with a run id needs. */
  blockBytes: 10 * MiB,
  /** The tasks and the bytes of records up to which keyed tasks share a block. */
  keyedBlockTasks: 64,
  keyedBlockBytes: 64 * KiB,
  /**
   * The same number in a queue with an index, whose tasks are often updated. An update rewrites the block's
   * records, and `blockBytes` lets this many grow to the default payload limit.
   */
  indexedBlockTasks: 8,
  /** How long a block accepts further keyed tasks, and how many blocks of a shard do at a time. */
  openBlockMs: 1_000,
  openBlocks: 1_024,
  /** A removed task's record and result are erased from a shared block after one to two such periods. */
  eraseMs: 60_000,
  /** The bytes of results after which one command stops erasing. It reads them synchronously. */
  eraseBytes: 4 * MiB,
  /** The highest `tenants.queues`. */
  queuesPerShard: 1_000_000,
  /** Undelivered changes of settings beyond which every further one needs capacity in a pool. */
  settingsBacklogBytes: 1 * MiB,
  /** How long settings stay pending if their request has died, in ms. It may check tasks for half of that. */
  pendingSettingsMs: 120_000,
  /** The changes that one command delivers to a shard: a few hundred small ones. */
  settingsBatchBytes: 65_536,
  /** Highest task limit that a retry, purge or cleanup request may specify. */
  actionTasks: 1_000_000_000,
  /**
   * Time after which such an action returns its partial result, before the connection times out.
   */
  actionMs: 60_000,
  /** Timeout for status reports from other nodes. An operator is waiting for the response. */
  nodeReportMs: 1_000,
  /** Failed attempts kept in a task's history, and the bytes kept of each error. */
  attemptsKept: 20,
  attemptErrorBytes: 512,
  /** Length of a progress message. */
  progressTextChars: 200,
  /**
   * Limits of a task's log: lines, total bytes and line length. The oldest lines are dropped first.
   */
  taskLogLines: 1_000,
  taskLogBytes: 64 * KiB,
  taskLogLineChars: 1_000,
  /** A task's output as it is stored: about 200,000 tokens of a language model. */
  taskOutputBytes: 1024 * KiB,
  /** The text of one chunk of output as JSON, which a read never splits, and the name of its part. */
  outputChunkBytes: 128 * KiB,
  outputPartChars: 512,
  /** Time after which a task count returns its partial result. A user is waiting for it. */
  countMs: 2_000,
  /** Event streams per node and per tenant. Each is serviced five times a second. */
  liveListeners: 1_000,
  liveListenersPerTenant: 200,
  /** Event bytes buffered for a slow reader, after which it receives fewer events. */
  liveBufferBytes: 64 * KiB,
  /** Keepalive interval of an idle event stream; shorter than typical proxy timeouts. */
  liveKeepaliveMs: 15_000,
  /** Lifetime of a task link. */
  linkSeconds: 600,
  linkSecondsMax: 3_600,
  /** Length of the search string in a list request. */
  listTextChars: 200,
  /** Default number of tasks that one cleanup removes. */
  cleanupTasks: 1000,
  /**
   * Queues that a full scan reads per event-loop iteration (1 to 2 ms). Several scans may share an
   * iteration.
   */
  queuesPerIteration: 200,
  /** Tasks that one logged slice of an operation may touch. Limits the duration of one apply. */
  sliceTasks: 1000,
  /** Commands per log entry. The lease token has 12 bits for the position. */
  entryCommands: 4096,
  /** Bytes of one log entry, unless one command is larger. */
  entryBytes: 4 * MiB,
  /** Size at which a create or settle command stops accepting items, so that entries stay small. */
  draftBytes: 1 * MiB,
  /** Bytes of entries in one append to a follower, unless one entry is larger. */
  appendBytes: 256 * KiB,
  /** Entries per append or proposal. An entry occupies at least 6 bytes. */
  appendEntries: 65_536,
  /** Appends in flight to one follower. */
  inflightAppends: 256,
  /** Bytes of entries proposed and not yet committed. */
  uncommittedBytes: 64 * MiB,
  /**
   * A checkpoint is triggered by row count, size or age. Tasks that finish before it leave fewer
   * rows to write, so a single tenant gets larger checkpoints: the longer pause delays no other
   * tenant.
   */
  checkpointOps: 2_000,
  checkpointOpsSingleTenant: 5_000,
  checkpointBytes: 1 * MiB,
  checkpointMs: 250,
  /**
   * Target duration for writing a checkpoint's rows. A slow machine checkpoints after fewer rows,
   * but not fewer than `checkpointOpsMin`.
   */
  checkpointPutMs: 6,
  checkpointPutMsSingleTenant: 12,
  checkpointOpsMin: 500,
  /**
   * A checkpoint is also triggered by this many long-lived rows, such as those of schedules, which
   * waiting would not eliminate. A burst of 10,000 is then written in small batches, and client
   * creates wait for one batch at most.
   */
  checkpointLongLivedRows: 100,
  /** Memory per shard for dirty rows, and for clean rows cached for reads. */
  overlayBytes: 8 * MiB,
  windowBytes: 32 * MiB,
  /** Ready rows per shard that are kept sorted in memory. The rest are packed or in the store. */
  windowRows: 100_000,
  /** Payload cache for recent blocks, so that a claim soon after a create needs no disk read. */
  payloadCacheBytes: 16 * MiB,
  /** Applied log entries per shard that are cached for followers that lag slightly. */
  logCacheBytes: 8 * MiB,
  /** Log retained below the checkpoint for a follower that lags slightly … */
  logKeepBytes: 64 * MiB,
  /**
   * … if it responded within this time. A follower that was down for longer receives a snapshot.
   */
  logKeepMs: 60_000,
  /** Interval at which a quiet shard tries to compact that log. */
  logTrimMs: 5_000,
  /**
   * Size of a store's write buffer; two may be in memory at once. 32 MiB keeps level 0 below the 8
   * files at which LevelDB throttles writes. Nodes with many shards use less.
   */
  writeBufferBytes: 32 * MiB,
  writeBufferBytesMin: 1 * MiB,
  /** Memory of a node's filters of absent keys (engine/storage/key-filter.ts), for about 30 million keys. */
  filterBytes: 64 * MiB,
  /**
   * Total journal size of a node, and the minimum per shard. It holds the entries of up to three
   * checkpoints.
   */
  journalBytes: 8 * MiB,
  journalBytesMin: 128 * KiB,
  /** Table files that a store keeps open and memory-mapped. LevelDB's minimum is 64. */
  openTables: 64,
  /** Interval at which a store's compactor polls, and the minimum between its regular surveys. */
  compactCheckMs: 1_000,
  compactRoundMs: 5_000,
  /** Interval at which a whole store is rewritten, so that no deleted payload stays on disk. */
  compactAllMs: 7 * 24 * 3_600_000,
  /**
   * Bytes compacted in one range: about a second's work, excluding the new tables that each range
   * includes.
   */
  compactRangeBytes: 64 * MiB,
  /** Size of a table file, except for flushed write buffers. At most 64 are mapped. */
  tableBytes: 2 * MiB,
  /**
   * Size of the batch that accumulates while another is being synced. Each caller also has its own
   * limit.
   */
  groupCommitBytes: 128 * MiB,
  /**
   * Largest table file that is read whole for verification: twice a write buffer plus a flushed
   * batch.
   */
  tableCheckBytes: 384 * MiB,
  /** Callers waiting for the accumulating batch. */
  groupCommitCallers: 65_536,
  /** Rows that a range read fetches per chunk. Limits the work per event-loop iteration. */
  rangeChunkRows: 1000,
  /** Bytes that the store reads ahead per chunk. */
  rangeChunkBytes: 1 * MiB,
  /**
   * Free space reserved on the data directory's file system: the larger of this and
   * `freeReserveRatio`.
   */
  freeReserveBytes: 256 * MiB,
  /**
   * Largest result that is still accepted once the reserve is reached. The settle itself is as
   * large.
   */
  reserveResultBytes: 256,
  /** Fraction of the file system that is kept free, 0..1. */
  freeReserveRatio: 0.05,
  /** Free space below which all writes stop. Two write buffers must still fit. */
  freeStopBytes: 64 * MiB,
  /**
   * Free space below which all results are rejected. The remainder is for settles without a result
   * and for purges, which free space again.
   */
  freeCriticalBytes: 96 * MiB,
  /** Size limit of the small files next to the store (header, current), which hold a few names. */
  sealedFileBytes: 64 * KiB,
  /** HTTP/2 window of a client's connection, for all its streams. */
  clientConnectionBytes: 1 * MiB,
  /** Bytes of one stream's frames, including overhead, that may be buffered in HTTP/2 at once. */
  grpcWriteBufferBytes: 256 * KiB,
  shards: 256,
  /** Table bytes verified before a store is opened: about half a second. */
  startCheckBytes: 512 * MiB,
  /** The scrubber reads all data once a day at a low rate, starting after startup has finished. */
  scrubRoundMs: 86_400_000,
  scrubBytesPerSecond: 5 * MiB,
  scrubDelayMs: 60_000,
  /** Queues with their own metrics. Label sets must not grow with user-supplied names. */
  metricQueues: 1_000,
  /** How many of those each tenant gets, even if the queues of others rank higher. */
  metricQueuesPerTenant: 100,
  /** How many of those, the busiest, also have histograms (24 series each). */
  metricTimedQueues: 100,
  /**
   * Queues per shard whose events are counted although they have no leased task; 400 bytes each.
   */
  activeQueues: 4_096,
  /** Ownership group members per shard with their own metrics. */
  metricMembers: 1_000,
  /** How long a stopping node waits for in-flight work. */
  drainMs: 20_000,
  /** Nodes of a cluster with a fixed number of replicas per shard. */
  peers: 128,
  /** How much longer than `drainMs` it waits for accepted commands to be applied. */
  drainAppliedMs: 2_000,
  /** Timeout of the whole shutdown. Kubernetes, ECS and Heroku send SIGKILL after 30 s. */
  stopSeconds: 29,
  /** Size limit of a configuration or tokens file: about 30,000 tokens. */
  configFileBytes: 8 * MiB,
  /** Waiting claims per node. Each is a small record. */
  waitingClaims: 100_000,
  /**
   * Queue references of all waiting claims (about 16 bytes each), and distinct queues (about 250
   * each).
   */
  waitingQueueRefs: 1_000_000,
  waitingQueues: 250_000,
  /** Callers per node that wait for a result (GET /result with waitSeconds). */
  waitingReads: 20_000,
  /** Maximum timer delay. setTimeout overflows at 24.8 days, and clocks drift. */
  timerMsMax: 3_600_000,
  /** Room for the longest token, and as much again for the URL and the other headers. */
  httpHeaderBytes: 32 * KiB,
  httpHeaders: 100,
  /** Client connections of a process, over HTTP and gRPC; about 20 KiB of memory each. */
  connections: 30_000,
  /** Requests after which a connection is closed, which rebalances clients after nodes change. */
  httpSocketRequests: 10_000,
  /** Pipelined requests that may queue on one connection; more than clients normally send. */
  httpPipelinedWaiting: 32,
  /** How long reading pauses on a connection that exceeds this before it is rejected. */
  httpPipelinedHoldMs: 1_000,
  /**
   * Responses flushed together: about a millisecond, charged to the iteration that produced them.
   */
  httpResponseBatch: 64,
  /**
   * Total bytes of partially received bodies: three of the maximum size. Bodies that arrive in one
   * chunk are not counted. Above this, the largest is rejected.
   */
  httpBodiesBytes: 24 * MiB,
  /** Bodies up to this size are bounded by the number of connections. */
  httpSmallBodyBytes: 16 * KiB,
  /** Total bytes of larger request bodies that await their responses, and of unread responses. */
  httpHeldBodiesBytes: 256 * MiB,
  /** Size of a request's JSON excluding the payload: names, key, webhook and trace context. */
  httpEnvelopeBytes: 64 * KiB,
  /** TLS handshake timeout, measured from the accept. */
  tlsHandshakeMs: 10_000,
  /** Interval between checks for changed certificate files. */
  tlsPollMs: 10_000,
  /**
   * Timeouts for receiving the headers and the whole request. They protect against slow senders.
   */
  httpHeadersMs: 10_000,
  httpRequestMs: 30_000,
  /** Interval at which those two timeouts are checked. */
  httpCheckMs: 5_000,
  /** Inactivity timeout of a connection; longer than the longest long poll and `httpKeepAliveMs`. */
  httpInactivityMs: 90_000,
  /** The keep-alive timeout that responses state; longer than that of common load balancers (60 s). */
  httpKeepAliveMs: 72_000,
  /**
   * How long a closing server delays its rejections. A client that is waiting for one does not open
   * a new connection, which the closing listener would reset.
   */
  httpRejectDelayMs: 250,
  /** Time that a client gets to close a connection after the server has half-closed it. */
  httpLingerMs: 200,
  /** The same while the client is still sending the body of a rejected request. */
  httpDiscardMs: 5_000,
  /** Time that in-flight requests get when the server closes. */
  httpCloseMs: 20_000,
  /** Maximum number of allowed CORS origins. */
  corsOrigins: 32,
  /**
   * Log rate for rejected requests, and separately for slow ones. Further lines are only counted.
   */
  logLinesPerSecond: 50,
  /** Default duration above which a request or stream frame is logged as slow. */
  httpSlowMs: 1_000,
  /**
   * An HTTP long poll ends this much early, so that the response arrives in time despite a busy
   * event loop and network latency. No other margin is applied.
   */
  waitMarginMs: 50,
  /** Static tokens per node. Each request's token is compared with all of them. */
  tokens: 256,
  /**
   * Longer tokens are rejected without comparison. Signed tokens can be long because they list
   * groups: Entra ID's maximum of 200 takes about 12 KB.
   */
  tokenBytes: 16 * KiB,
  /** Label sets per metric. Labels never come from requests, so a few dozen would be enough. */
  metricSeries: 1024,
  /** Series of a metric that is collected at scrape time: four per queue, plus headroom. */
  metricRows: 8_192,
  grpcStreamsPerConnection: 1000,
  /**
   * Authenticated streams per node; about 20 KiB of memory each. Half as many other calls may be
   * open, after which each new one cancels the oldest.
   */
  grpcStreams: 20_000,
  /** Memory limit of one HTTP/2 session. grpc-js sets none by default. */
  grpcSessionMiB: 64,
  /**
   * Outbound bytes queued on one stream. Above the first value, reading and claiming pause; above
   * the second, its waiting claims are canceled.
   */
  grpcOutboundBytes: 1 * MiB,
  grpcOutboundBytesMax: 8 * MiB,
  /** Unacknowledged bytes and frames of one stream at which reading pauses. */
  grpcInboundBytes: 4 * MiB,
  grpcInboundFrames: 1024,
  /** The same byte limit for all streams of a connection, and of the node … */
  grpcInboundBytesConnection: 16 * MiB,
  grpcInboundBytesNode: 32 * MiB,
  /**
   * … above which each stream is limited to this much, so that one client cannot delay the acks of
   * others.
   */
  grpcInboundShare: 16 * KiB,
  /** Outbound bytes queued on all streams of a connection, and of the node … */
  grpcOutboundBytesConnection: 4 * MiB,
  grpcOutboundBytesNode: 32 * MiB,
  /** … above which reads and claims pause on any stream that has this many bytes queued. */
  grpcOutboundShare: 16 * KiB,
  /**
   * HTTP/2 stream window, the bytes that a client may send before the server reads. It is HTTP/2's
   * default, reduced on connections with more than `grpcFullWindowStreams` streams.
   */
  grpcWindowBytes: 64 * KiB - 1,
  grpcWindowBytesReduced: 16 * KiB,
  grpcFullWindowStreams: 32,
  /** The window on a few connections that send large messages and have at most this many streams. */
  grpcWindowBytesWide: 512 * KiB,
  grpcWideWindowStreams: 4,
  /** Bytes of queue names held by the waiting Readys of a connection. */
  grpcNameBytesConnection: 4 * MiB,
  /** Memory overhead per inbound and per queued outbound frame. */
  grpcInboundFrameBytes: 1 * KiB,
  grpcOutboundFrameBytes: 1 * KiB,
  /** Output reserved for the ack of each task or result in flight: a task id and a few flags. */
  grpcAckBytes: 48,
  /** Size limit of a call's first message, which holds a token and a name. */
  grpcFirstMessageBytes: 64 * KiB,
  /**
   * Bytes of partially received messages. Above the first value, a connection continues with only
   * one message; above the second, the connection that holds the most has its partial messages
   * discarded.
   */
  grpcPartialBytes: 12 * MiB,
  grpcPartialBytesNode: 64 * MiB,
  /**
   * Fields per message, excluding batch items and dependency results. Each log line of a heartbeat is
   * a field, so this must exceed `taskLogLines`.
   */
  wireFields: 2048,
  /** Tasks per create batch: as many as fit in a message, unless they are nearly empty. */
  grpcBatchTasks: 524_288,
  /**
   * Blocks into which a part of a create batch may divide its tasks, and the same for all parts that
   * a tenant has in progress. Each takes about 2 KiB until it is applied, and a task can be 8 bytes.
   */
  grpcPartBlocks: 1_024,
  grpcCreateBlocks: 32_768,
  /** Waiting Readys per stream. */
  grpcReadys: 4096,
  /** Interval of the sweep over all streams for stalls, missing Hellos and revoked tokens. */
  grpcSweepMs: 500,
  /**
   * Sweeps between two extensions of initial leases. A lease is extended 1.5 to 3 s after its
   * delivery: after the worker's own first heartbeat, and before a ping can time out.
   */
  grpcInitialLeaseSweeps: 3,
  /** A frame of tasks that follows the previous one within this time asks for no receipt. */
  grpcReceiptMs: 10,
  /**
   * Sweeps that a Ready waits before its worker is first notified that its queues are paused (3 s),
   * and the maximum between two notifications (1 minute).
   */
  pausedChecks: 6,
  pausedChecksMax: 120,
  /** Queues examined for such a notification. */
  pausedQueuesChecked: 1000,
  /** Interval between checks of a stream's token. A revoked token closes its stream within 30 s. */
  grpcTokenSeconds: 15,
  /**
   * Ping interval on an idle connection, and the ping timeout. Node.js 20.20 neither closes an
   * HTTP/2 session that it rejected with GOAWAY nor notices its client leaving (found by fuzzing).
   * Only a ping timeout frees the session and its streams.
   */
  grpcKeepaliveMs: 10_000,
  grpcKeepaliveTimeoutMs: 5_000,
  /** Time that streams get to send their final status when the server closes. */
  grpcCloseMs: 1_000,
  /** Idle timeout of a connection without streams. */
  grpcIdleMs: 600_000,
  /** How long a client may leave sent bytes unread before its stream is closed. */
  grpcUnreadSeconds: 30,
  helloSeconds: 5,
  /** Members in one Raft membership change. A group has at most seven voters. */
  memberChanges: 64,
  /**
   * A learner at most this many entries behind the commit index can be promoted: under a second's
   * work.
   */
  caughtUpEntries: 200,
  /** ReadIndex attempts, one election timeout apart, before a read fails. */
  readIndexAttempts: 5,
  /**
   * After this many election timeouts without a leader, a shard's reads fail at once. Otherwise they
   * would hold up the requests that also read other shards.
   */
  leaderlessElections: 3,
  /** Timeout for a replica to apply the entries that a read must see. */
  readApplyMs: 10_000,
  /** Forwarded requests per node that await a response. */
  peerCalls: 65_536,
  /** Timeout of a forwarded request. It may fire up to 1.5 times later. */
  peerCallMs: 10_000,
  /** Responses to other nodes that wait for space in a send buffer, and how often they are retried. */
  peerHeldResponseBytes: 32 * MiB,
  peerResponseRetryMs: 5,
  /** How long a node waits for a task to finish on behalf of another node. */
  peerWaitMs: 5_000,
  /** Maximum number of queues with waiting claims that one node reports to other nodes. */
  watchedQueues: 100_000,
  /** Queues per watch frame; at most 200 bytes each. */
  watchFrameQueues: 4096,
  /** How long a queue stays watched after the last claim that waited for it. */
  watchIdleMs: 5_000,
  /** How long a non-blocking claim queries other nodes for ready tasks. */
  workQueryMs: 500,
  /** When watches, reports and offers are sent again after a connection was congested. */
  workRetryMs: 20,
  /** How long a surplus is left to a local worker that has claimed within the same time. */
  surplusDelayMs: 10,
  /** Up to this many leaders all watch each other. With more, queues have directories. */
  directWatchNodes: 16,
  /** The leaders to which a directory refers one subscriber at a time. */
  referrals: 4,
  /** The subscribers that learn of a new offer at once. The others do with the next rotation. */
  offerFanOut: 2,
  /** How often a directory rotates its referrals, and for how many queues at a time. */
  referralMs: 100,
  referralQueues: 256,
  /** How long a node with `routing: forward` holds claims while it knows no leader of any shard. */
  leaderlessClaimMs: 5_000,
  /**
   * Delay between a member learning of its removal and its response. The removal is final only
   * after the other members have committed one more entry.
   */
  memberRemovalDelayMs: 500,
  /** How long a membership or leadership change is retried. */
  memberActionMs: 15_000,
  /** Poll interval for leaders and for member addresses, which can change at run time. */
  memberPollMs: 1_000,
  /**
   * Consecutive polls without a leader after which other nodes are asked for the member list, in
   * case all known members have been replaced.
   */
  leaderlessPollsMax: 5,
  /** Interval between the requests of a node that wants to rejoin. */
  rejoinMs: 500,
  /** How long a stopping node waits for its leadership transfers. */
  leaderTransferMs: 2_000,
  /** Clocks that differ by at most this much agree, ms. More shows in schedules and in logs. */
  clockToleranceMs: 1_000,
  /** How long a step of the wall clock must last to be believed, ms. A brief one has no effect. */
  clockStepHoldMs: 10_000,
  /** Interval at which a stopping node checks whether it has become a leader again. */
  leaderTransferPollMs: 100,
  /**
   * A leader transfers leadership if its disk write has been pending this long while another
   * replica's has completed.
   */
  commitStallMs: 1_000,
  /** A group becomes quiescent after this many idle ticks, whose heartbeats carry the last commit. */
  quiescenceTicks: 3,
  /**
   * The interval of a quiescent group's real heartbeats and periodic work. Two of them must fit into
   * the 5 s for which a voter's wall clock reading is valid.
   */
  fullTickMs: 2_000,
  /** Interval between leader balancing rounds, and the minimum uptime of a node that takes part. */
  balanceMs: 1_000,
  balanceSteadyMs: 5_000,
  /** Files per snapshot. A 1 TB store in 2 MiB tables has half as many. */
  snapshotFiles: 1_000_000,
  /**
   * Size of a snapshot chunk, and the number of sent chunks that the receiver has not yet written.
   */
  snapshotChunkBytes: 256 * KiB,
  snapshotChunksInFlight: 8,
  /** A snapshot transfer is aborted after this long without progress. */
  snapshotIdleMs: 60_000,
  /** Timeout of a snapshot offer, which may have arrived before the replica existed. */
  snapshotOfferMs: 3_000,
  /** Reads waiting for one leader's confirmation. Each is a small record. */
  pendingReads: 4096,
  /** A message whose term is this far ahead is corrupt: no group holds 100,000,000 elections. */
  raftTermStep: 100_000_000,
  /** Size limit of a peer frame after its length prefix: type, checksum and body. */
  frameBytes: 16 * MiB,
  /**
   * Bytes queued for one peer per channel; a single frame may be larger. Heartbeats and votes are
   * small. Appends are limited by Raft's window and are resent if dropped. Bulk senders wait for
   * capacity.
   */
  controlWaitingBytes: 1 * MiB,
  appendWaitingBytes: 32 * MiB,
  bulkWaitingBytes: 4 * MiB,
  /** Size limit of a handshake message, which carries a few names and addresses. */
  handshakeBytes: 8 * KiB,
  /** Time from accepting a connection until it must have proven the secret. */
  handshakeMs: 1_000,
  /**
   * Time from dialing until the welcome message: the handshake timeout, plus as much for
   * connecting.
   */
  dialMs: 2_000,
  /** Initial and maximum delay before redialing a node. */
  redialMs: 20,
  redialMsMax: 1_000,
  /** How long a connection must last for the redial backoff to reset. */
  redialSteadyMs: 1_000,
  /** Connections that have not yet proven the secret, per address and in total. */
  unauthenticatedPerAddress: 2,
  unauthenticatedConnections: 64,
  /**
   * Maximum factor by which election timeouts grow on slow networks (engine/raft/adaptive-timeout.ts). A
   * leader without a quorum steps down within twice the grown timeout.
   */
  electionGrowth: 4,
  /**
   * Maximum factor by which the wait between elections grows while they keep failing. With the
   * default timeout, it allows for votes that take about five seconds to reach the disk.
   */
  electionBackoff: 16,
  /**
   * A control connection counts as lost after this long without data. Pings are sent four times as
   * often.
   */
  peerIdleMs: 2_000,
  /** The same for the other channels, where a ping can queue behind large frames. */
  peerStallMs: 15_000,
  /**
   * Bytes per socket write, unless a single part is larger, so that `whenBelow` fires
   * incrementally.
   */
  peerWriteBytes: 512 * KiB,
  /** Idle time before TCP keepalive probes start. */
  peerKeepaliveMs: 10_000,
  /** Time that queued frames get to flush when the transport closes. */
  peerCloseMs: 500,
  /** Bytes of frames buffered from a peer that considers itself connected before this node does. */
  earlyBytes: 1 * MiB,
  /**
   * Minimum interval between log lines about rejections with the same address and reason, and the
   * number of such pairs that are remembered.
   */
  rejectionLogMs: 60_000,
  rejectionLogEntries: 1024,
  ...clientConstants,
  ...electionConstants,
  ...identityConstants,
  ...importConstants,
  ...outboundConstants,
  ...tenancyConstants,
  ...scheduleConstants,
  ...telemetryConstants,
  ...webhookConstants,
  ...stepConstants,
  ...sharedTransactionConstants,
  ...placementConstants,
} as const;

/** Returns the largest gRPC message that a node with this `limits.payloadBytes` accepts. */
export function messageBytesFor(payloadBytes: number): number {
  const largestItem =
    payloadBytes +
    Math.max(constants.errorBytes, constants.attributesBytes) +
    constants.httpEnvelopeBytes;
  return Math.max(constants.grpcMessageBytes, largestItem);
}
