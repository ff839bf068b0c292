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
}

export interface Core {
  role: string;
  shard: number | null;
  cpu: number | null;
  load: number | null;
  stalls: number | null;
  connections: number | null;
}

export interface History {
  timeMs: number[];
  stepMs: number;
  requests: Percentiles<Series>;
  deliveries: Percentiles<Series>;
  rates: { http: Series; kafka: Series; rembus: Series };
}

/** GET /api/v1/live */
export interface Live {
  serverId: string;
  version: string;
  nowMs: number;
  uptimeSeconds: number;
  health: string;
  database: { kind: "sqlite" | "postgres" | null; state: "connected" | "disconnected" | "full" };
  maintenance: { push: boolean; pop: boolean };
  messages: { pushed: number; popped: number };
  latency: { windowSeconds: number; requests: Percentiles<number | null>; deliveries: Percentiles<number | null> };
  history: History;
  cores: Core[];
  queueCount: { ephemeral: number; durable: number | null };
  queues: LiveQueue[];
  groups: LiveGroup[];
  slas?: LiveSla[] | null;
  countedAtMs: number | null;
  members: { id: string; httpAddr: string | null; isSelf: boolean }[];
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

export interface Counts {
  total: number;
  pending: number;
  processing: number;
  deadLetter: number;
}

/** GET /api/v1/resources/queues/:queue */
export interface DurableQueue {
  retainedBytes: number;
  totals: Counts;
  partitions: { name: string; stats: Counts }[];
}

/** A row of GET /api/v1/consumer-groups */
export interface DurableGroup {
  name: string;
  kind: string;
  queueName: string;
  totalLag: number;
  maxTimeLag: number;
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
