// The public API. The sources take their types from here, and index.js has tsc check that they implement it.
/// <reference lib="es2025" />

export type MessageHeaders = Readonly<Record<string, string>>;

export interface Logger {
  warn(message: string): void;
  error(message: string, cause: unknown): void;
}

/** They are passed to Node's `tls.connect`. Naming its type would oblige programs to install Node's types. */
export interface TlsOptions {
  ca?: string | Uint8Array | (string | Uint8Array)[];
  cert?: string | Uint8Array;
  key?: string | Uint8Array;
  passphrase?: string;
  servername?: string;
  [option: string]: unknown;
}

export interface ClientOptions {
  /** A JWT or an API key, or a function that returns one. That is asked again after a 401. */
  token?: string | (() => string | Promise<string>);
  /** For a private CA or a client certificate. */
  tls?: TlsOptions;
  /** Operations are retried for this long, and each attempt may take a third. The default is 30,000. */
  timeoutMs?: number;
  /** The default for the deadline of calls. Without it, that is `timeoutMs`. */
  deadlineMs?: number;
  /** Puts the URLs in a random order, so that many clients use all brokers. */
  spread?: boolean;
  /** Returns headers for each call and each pushed message, such as those of a trace. */
  headers?: () => MessageHeaders | undefined;
  /** Gets the URLs whenever the client moves to another broker. */
  onBrokerChange?: (from: string, to: string) => void;
  /** The default is `console`. */
  logger?: Logger;
}

export interface Abortable {
  /** Rejects the operation with the signal's reason. What was sent by then may still take effect. */
  signal?: AbortSignal;
}

export interface SendOptions extends Abortable {
  partition?: string;
  headers?: MessageHeaders;
}

export interface CallOptions extends SendOptions {
  /** After this time the call fails, and leaves its queue. */
  deadlineMs?: number;
  /** Also a deadline. The shorter one counts. */
  timeoutMs?: number;
  /** Fails at once if the queue has no worker. */
  failFast?: boolean;
}

export interface PushManyOptions extends SendOptions {
  delayMs?: number;
}

export interface PushOptions extends PushManyOptions {
  /** The queue drops a later push with the same id. */
  transactionId?: string;
}

export interface Push extends Omit<PushOptions, "signal"> {
  queue: string;
  payload: unknown;
}

export interface ScheduleOptions extends SendOptions {
  delayMs: number;
}

export interface GroupOptions extends Abortable {
  group?: string;
}

export interface TakeOptions extends GroupOptions {
  partition?: string;
  /** The most messages to take. The default is 1. */
  batch?: number;
  /** How long to wait for one. The default is 0. */
  waitMs?: number;
}

export interface PopOptions extends TakeOptions {
  /** It is rounded up to whole seconds. */
  leaseMs?: number;
}

export interface PopEphemeralOptions extends TakeOptions {
  /** The messages need no ack, and never come back. */
  autoAck?: boolean;
}

export interface NackOptions extends Abortable {
  /** The text for the dead letter. */
  error?: string;
  retryAfterMs?: number;
}

export interface TransactionOptions extends Abortable {
  acks?: Iterable<Message>;
  pushes?: Iterable<Push>;
  /** Operations of the broker's route `kv`. */
  keys?: Iterable<Record<string, unknown>>;
}

export interface ServeOptions {
  partition?: string;
  /** The most handlers that run at once. The default is 64. */
  concurrency?: number;
  /** Stops the worker, which finishes the calls that it has and resolves. */
  signal?: AbortSignal;
}

export interface WorkOptions {
  group?: string;
  /** The most handlers that run at once. The default is 1. */
  concurrency?: number;
  /** It is rounded up to whole seconds. The default is 30,000. */
  leaseMs?: number;
  /** After this time, the handler's signal is aborted and its message fails. */
  timeLimitMs?: number;
  /** Stops the worker, which finishes the messages that it has and resolves. */
  signal?: AbortSignal;
}

/** The second argument of a handler of `serve`. */
export interface CallContext {
  readonly headers: MessageHeaders;
  /** The time that the caller still waits, if it has set a deadline. Pass it on to further calls. */
  readonly deadlineMs: number | undefined;
  /** Aborted with a `TimeoutError` at the deadline, or with `closed` when a stop waits no longer. */
  readonly signal: AbortSignal;
}

/** The second argument of a handler of `work`. */
export interface JobContext {
  /** Aborted with `lease_lost`, with a `TimeoutError` at the time limit, or with `closed` when a stop waits no longer. */
  readonly signal: AbortSignal;
}

export type CallHandler<Request, Reply> = (payload: Request, call: CallContext) => Reply | WorkerError | PromiseLike<Reply | WorkerError>;
export type JobHandler<Payload> = (message: Message<Payload>, job: JobContext) => unknown;

/** A message of either kind of queue. Acks need the object itself, not a copy. */
export interface Message<Payload = unknown> {
  readonly payload: Payload;
  readonly headers: MessageHeaders;
  readonly queue: string;
  readonly partition: string;
  /** For a durable message, its transaction id. */
  readonly id: string;
  /** Counts from 1. */
  readonly attempts: number;
}

/** A message that a group has given up. */
export interface DeadLetter<Payload = unknown> {
  readonly id: string;
  readonly payload: Payload;
  readonly headers: MessageHeaders;
  readonly partition: string;
  /** `undefined` for pops without a group. */
  readonly group: string | undefined;
  readonly error: string;
}

export interface ErrorDetails {
  status?: number;
  retryAfterMs?: number;
  reason?: string;
  cause?: unknown;
}

/** An operation has failed. */
export class QueenError extends Error {
  constructor(code: string, message: string, details?: ErrorDetails);
  /** The broker's error code, or one of the client's own, which its README lists. */
  readonly code: string;
  /** The HTTP status, if there was one. */
  readonly status: number | undefined;
  /** How long the broker asks to wait. If a handler of `work` throws it, it delays the next attempt. */
  readonly retryAfterMs: number | undefined;
  /** With the code `no_reply`, it says why. */
  readonly reason: string | undefined;
}

/** A worker's own error. A handler of `serve` throws or returns it, and its caller gets it with the code `worker_error`. */
export class WorkerError extends QueenError {
  constructor(workerCode: string, message?: string);
  readonly workerCode: string;
}

/**
 * A client for one broker or cluster. Operations reject with a `QueenError`, or with a `TypeError` or `RangeError` for a
 * wrong argument. Type parameters state what you expect of a payload, and are not checked at run time.
 */
export class Client {
  /** `urls` are `http://HOST:PORT`, `https://HOST:PORT` or `unix:///PATH`. The first is used until it fails, then the next. */
  constructor(urls: string | Iterable<string>, options?: ClientOptions);

  /** Sends a request to an ephemeral queue and returns the reply. It rejects with the worker's `WorkerError`, or with `no_reply`. */
  call<Reply = unknown>(queue: string, payload: unknown, options?: CallOptions): Promise<Reply>;
  /**
   * Replies to each call with the handler's result, until it is stopped. No handler starts after its call's deadline.
   * A `WorkerError` goes to the caller. Any other exception is logged, and the caller only gets `handler_failed`.
   */
  serve<Request = unknown, Reply = unknown>(queue: string, handler: CallHandler<Request, Reply>, options?: ServeOptions): Promise<void>;

  /** Stores a message in a durable queue, now or after a delay. Returns its transaction id. */
  push(queue: string, payload: unknown, options?: PushOptions): Promise<string>;
  /** Stores messages in this order, and returns their transaction ids. After an error, the first of them may be stored. */
  pushMany(queue: string, payloads: Iterable<unknown>, options?: PushManyOptions): Promise<string[]>;
  /** Leases messages of one partition of a durable queue. A new group starts at the oldest message. */
  pop<Payload = unknown>(queue: string, options?: PopOptions): Promise<Message<Payload>[]>;
  /** Completes a message. Under the lease of a durable partition, that also completes the earlier ones. */
  ack(message: Message, options?: Abortable): Promise<void>;
  /** Fails a message, which uses up an attempt. Only durable ones take `error` and `retryAfterMs`. */
  nack(message: Message, options?: NackOptions): Promise<void>;
  /** Handles the messages of a durable queue and renews their leases, until it is stopped. A return acks, and an exception nacks. */
  work<Payload = unknown>(queue: string, handler: JobHandler<Payload>, options?: WorkOptions): Promise<void>;
  /** Completes durable messages, pushes others and changes keys, all or nothing. Returns the results for `keys`. */
  transaction(options: TransactionOptions): Promise<Record<string, unknown>[]>;

  /** Creates a durable queue or changes these settings, which have the broker's names. Returns all of them. */
  configure(queue: string, settings?: Record<string, unknown>, options?: Abortable): Promise<Record<string, unknown>>;
  /** Sets a timer that pushes a message. It replaces the queue's pending timer with this key. */
  schedule(queue: string, key: string, payload: unknown, options: ScheduleOptions): Promise<void>;
  /** Cancels a timer. Returns false if none was pending, so it may have fired. */
  cancel(queue: string, key: string, options?: Abortable): Promise<boolean>;
  /** Lists a queue's newest dead letters, of one group or of all. The default `limit` is 100. */
  deadLetters<Payload = unknown>(queue: string, options?: GroupOptions & { limit?: number }): Promise<DeadLetter<Payload>[]>;
  /** Puts dead letters back, all or those with these ids, and returns their number. With `group`, only that gets its own. */
  redrive(queue: string, options?: GroupOptions & { ids?: readonly string[] }): Promise<number>;

  /** Adds a message to an ephemeral queue. */
  pushEphemeral(queue: string, payload: unknown, options?: SendOptions): Promise<void>;
  /** Takes messages from an ephemeral queue. */
  popEphemeral<Payload = unknown>(queue: string, options?: PopEphemeralOptions): Promise<Message<Payload>[]>;

  /**
   * Calls any route, which lies below /api/v1 unless it begins with a slash. Returns its JSON, its text, or `undefined`.
   * `waitMs` is how long the broker may hold it. It is repeated only if it has certainly had no effect.
   */
  request<Result = unknown>(method: string, route: string, body?: unknown, options?: Abortable & { waitMs?: number }): Promise<Result>;

  /** Closes the client at SIGTERM or SIGINT, so that its workers finish what they have. A second signal ends the process. */
  closeOnSignal(): void;
  /** Lets `serve` and `work` finish their messages and resolve. Other operations then fail with `closed`. A handler must not await it. */
  close(): Promise<void>;
}
