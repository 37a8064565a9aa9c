/** Hold shards in a Node.js service. Start with `join`. */

/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

export { type Client, connect } from "./connect.js";
export { Fenced, LeaseholdError, LeaseOver, type Lost, type Outcome, QuotaError } from "./core/errors.js";
export type { Quotas, Reservation, ReserveOptions } from "./core/quotas.js";
export type { Owner } from "./core/refusal.js";
export type { Awaitable, Logger } from "./core/service.js";
export type { Handler, Lease } from "./handler.js";
export { type KeyFunction, keyFromCookie, keyFromHeader, keyFromPath, keyFromQuery } from "./http/keys.js";
export type { MiddlewareOptions } from "./http/middleware.js";
export { continueOnRead, type HttpServer } from "./http/uploads.js";
export { join } from "./join.js";
export { type RequestEntry, ShardMiddleware } from "./middleware.js";
export type { RemoteLog, RemoteObject } from "./objects/caller/remote.js";
export type {
  Appended,
  AppendedPage,
  CacheOptions,
  CallOptions,
  Codec,
  EntryOptions,
  FollowNumberOptions,
  FollowOptions,
  KeysOptions,
  KindOptions,
  Objects,
  OpenOptions,
  Turn,
  WatchOptions,
} from "./objects/definitions/api.js";
export { type AnyKind, Kind, watchEncoded } from "./objects/definitions/kind.js";
export type { ArgumentsOf, Method, MethodOptions, ResultOf } from "./objects/definitions/method.js";
export type {
  OutputEnd,
  OutputEvent,
  OutputItem,
  OutputOptions,
  OutputRestart,
  OutputTask,
  OutputTaskDefinition,
  OutputTaskOptions,
} from "./objects/definitions/output.js";
export {
  type Columns,
  type DerivedTableOptions,
  type OptionalColumn,
  type RowOf,
  Table,
  type TableOptions,
} from "./objects/definitions/table.js";
export type {
  Receiver,
  Task,
  TaskBody,
  TaskDefinition,
  TaskFailure,
  TaskOptions,
} from "./objects/definitions/task.js";
export type {
  AnyEntries,
  Entries,
  EntriesOptions,
  EntryReader,
  Log,
  PageOptions,
  RangeOptions,
  TimerOptions,
} from "./objects/definitions/turn.js";
export {
  AttemptEnded,
  ConstraintViolated,
  CursorLost,
  MethodError,
  NotFound,
  NotRun,
  ObjectError,
  type ObjectErrorCode,
  OutcomeUnknown,
  Rejected,
  ResultErased,
  TableUnavailable,
} from "./objects/errors.js";
export type {
  Live,
  LiveConnection,
  LiveData,
  LiveDocumentOptions,
  LiveInput,
  LiveObjects,
  LiveOptions,
  LiveSocket,
  LiveUpdates,
} from "./objects/live/api.js";
export type { InputOf, InputsOf, OutputOf, OutputsOf, Schema } from "./objects/values/schema.js";
export type { ConnectOptions, JoinOptions } from "./options.js";
export { NotMine } from "./responses/not-mine.js";
export type { EnterOptions, Entry, OpenEntry, Shards } from "./shards.js";
export type { Closable } from "./stopping.js";
