// The broker's answers, as far as the page reads them. Only the type checker uses this file.

export type Kind = "ephemeral" | "durable";
export type Cause = "turn" | "work" | "lane" | "store" | "socket" | "kernel" | "peer";
export type Series = (number | null)[];

export interface Percentiles<T> {
  count: T;
  p50Us: T;
  p99Us: T;
  p999Us: T;
}

export interface LiveQueue {
  tenant: string | null;
  kind: Kind;
  name: string;
  messages: number;
  oldestAgeMs: number | null;
}

export interface LiveGroup {
  tenant: string | null;
  kind: Kind;
  queue: string;
  group: string | null;
  lag: number;
  oldestAgeMs: number | null;
  deadLetters: number | null;
  paused?: true;
}

export interface SlaWindow {
  messages: number;
  missed: number;
  burnRate: number;
}

export interface LiveSla {
  tenant: string | null;
  kind: Kind;
  name: string;
  target: string;
  state: "idle" | "kept" | "unknown" | "burning" | "missed";
  overdue: number | null;
  last5m: SlaWindow;
  last1h: SlaWindow;
  calls1h?: { calls: number; failed: number; burnRate: number };
}

export interface Core {
  role: string;
  shard: number | null;
  cpu: number | null;
  load: number | null;
  stalls: number | null;
  connections: number | null;
}

/** An older broker lacks all but `requests`. */
export type Timed = "requests" | "durableDeliveries" | "ephemeralDeliveries" | "storeCommits" | "storeReads";

export interface History extends Partial<Record<Timed, Percentiles<Series>>> {
  timeMs: number[];
  stepMs: number;
  rates: { http: Series; kafka: Series; rembus: Series };
}

export interface Missing {
  id: string;
  reason: "noAnswer" | "olderRelease";
}

/** The optional members come with `cluster=true`. */
export interface Member {
  id: string;
  httpAddr: string | null;
  requestsPerSecond?: number | null;
  status?: Status | null;
}

/** One broker's own report. */
export type Status = Omit<Live, "history" | "queues" | "groups" | "slas" | "refusingQueues">;

/** GET /api/v1/live */
export interface Live {
  cluster?: boolean;
  missing?: Missing[];
  serverId: string;
  version: string;
  nowMs: number;
  uptimeSeconds: number;
  health: string;
  database: { kind: "sqlite" | "postgres" | null; state: "connected" | "disconnected" | "full" };
  maintenance: { push: boolean; pop: boolean };
  messages: { pushed: number; popped: number };
  latency: { windowSeconds: number; requests: Percentiles<number | null> } & Partial<
    Record<Timed | "durableRequests" | "ephemeralRequests", Percentiles<number | null>>
  >;
  history: History;
  cores: Core[];
  queueCount: { ephemeral: number; durable: number | null };
  queues: LiveQueue[];
  groups: LiveGroup[];
  slas?: LiveSla[] | null;
  refusingQueues?: Pick<LiveQueue, "tenant" | "kind" | "name">[];
  countedAtMs: number | null;
  members: Member[];
  refusals: { protocol: string; code: string; total: number; lastMinute: number }[];
  spool: Spool;
  compaction: { runs: number; removedMessages: number; failingPartitions: number };
  timers: Timers;
  locks: { enabled: boolean; acquired: number; refused: number; renewed: number; lost: number; lostGuards: number };
  encryption: {
    presentKey: string | null;
    keysInUse: { id: string; missing: boolean }[] | null;
    queuesWithPlaintext: number;
  };
  tier?: Tier;
}

export interface Tier {
  location: string;
  phase: "starting" | "moving" | "recalling" | "following" | "holding" | "needsFeature" | "refused" | "failing";
  problem: string | null;
  objects: number;
  bytes: number;
  condemnedBytes: number;
  localBytes: number;
  localBytesMax: number | null;
  failedReads: number;
  missingReads: number;
  damagedReads: number;
  directWrites?: { uploads: number; bytes: number; fallbacks: number; fallingBack: boolean; reason: string | null };
}

export interface Spool {
  state: "healthy" | "full" | "stalled";
  pendingMessages: number;
  bytes: number;
  maxBytes: number;
  failedFiles: number;
  buffered: number;
  drained: number;
}

export interface Timers {
  scheduling: boolean;
  firing: boolean;
  pending: number;
  overdueMs: number;
  scheduled: number;
  fired: number;
  dead: number;
}

/** GET /api/v1/locks, and GET /api/v1/timers/:queue */
export interface Page<Row> {
  rows: Row[];
  truncated: boolean;
}

export interface Permit {
  name: string;
  slot: number;
  owner: string | null;
  since: string;
  expiresAt: string | null;
}

export interface Timer {
  timerKey: string;
  partition: string;
  deliverAt: string;
  attempts: number;
  lastError: string | null;
}

export interface SlowRequest {
  serverId?: string;
  atMs: number;
  shard: number;
  protocol: string;
  route: string;
  tenant: string | null;
  queue: string | null;
  bytes: number;
  totalUs: number;
  waitedUs: number;
  cause: Cause;
  partsUs: Record<Cause, number>;
}

/** GET /api/v1/slow */
export interface Slow {
  cluster?: boolean;
  serverId: string;
  windowSeconds: number;
  thresholdUs: number;
  requests: SlowRequest[];
}

/** GET /api/v1/ephemeral/queues/:queue/depth?cluster=true */
export interface EphemeralDepth {
  pending: number;
  bytes: number;
  partitions: { partition: string; pending: number }[];
  groups: { group: string; pending: number; skipped: number }[];
  failed: { node: string }[];
}

export interface Unfinished {
  leased: number;
  delayed: number;
  due: number;
  fullPartitions: number;
}

export interface Counts {
  total: number;
  pending: number;
  processing: number;
  unfinished?: Unfinished;
  deadLetter: number;
}

/** GET /api/v1/resources/queues/:queue */
export interface DurableQueue {
  id: string;
  options?: Record<string, unknown>;
  ineffectiveOptions?: Record<string, string>;
  defaultOptions?: Record<string, unknown>;
  retainedBytes: number;
  totals: Counts;
  partitions: { name: string; stats: Counts }[];
}

/** GET /api/v1/live/queue */
export interface QueueTraffic {
  rates: { pushed: number; pushedBytes: number; delivered: number; refused?: number } | null;
  counts?: QueueCounts | null;
  sla: LiveSla | null;
  missing: Missing[];
}

export interface QueueCounts {
  pushed: number;
  refused: number;
  failedCalls: number;
  boundsUs: number[];
  deliveries: number[];
  replies: number[];
}

export interface Lease {
  id: string;
  group: string;
  takenAt: string;
  ageMs: number;
  expiresInMs: number;
  messages: number;
  partitionCount: number;
  partitions: { partition: string; firstOffset: number | null; messages: number }[];
  holder: { broker: string; protocol: string; address: string | null; user: string | null; client: string | null } | null;
}

/** GET /api/v1/resources/queues/:queue/leases */
export interface Leases {
  leases: Lease[];
  more: boolean;
  next: unknown;
  missing: Missing[];
}

/** A row of GET /api/v1/consumer-groups/:group/members */
export interface KafkaMember {
  clientId: string | null;
  host: string | null;
  instanceId: string | null;
  assignment: { partitions: number[] }[];
}

export interface ErrorCount {
  errorId: string;
  error: string;
  truncated: boolean;
  count: number;
}

/** GET /api/v1/dlq/errors */
export interface ErrorCounts {
  counted: number;
  errors: ErrorCount[];
  other: number;
  exact: boolean;
  start: string;
  next: string | null;
}

/** POST /api/v1/dlq/redrive */
export interface Redriven {
  redriven: number;
  next: string | null;
}

/** A row of GET /api/v1/consumer-groups */
export interface DurableGroup {
  name: string;
  kind: string;
  queueName: string;
  totalLag: number;
  maxTimeLag: number;
  paused?: true;
  unfinished?: Unfinished;
}

/** A row of GET /api/v1/messages, or of GET /api/v1/dlq, which has the optional members in place of `status`. */
export interface Message {
  id: string;
  transactionId: string;
  partition: string;
  createdAt: string;
  data: unknown;
  status?: string;
  payloadAvailable?: boolean;
  consumerGroup?: string;
  errorMessage?: string;
  retryCount?: number;
  headers?: Record<string, string>;
}

/** A Kafka record as a payload. Keys and values are base64. */
export interface Envelope {
  h?: { k: string; v: string | null }[];
  k: string | null;
  v: string | null;
}
