/**
 * Enters each request's shard before the application sees the request.
 *
 * It replaces the `emit` of the HTTP server, and so stands between the server and all its listeners. That way it works
 * with every framework and WebSocket library. For each request it opens an `Exchange`, which then guards the answer.
 */

import type { EventEmitter } from "node:events";
import { IncomingMessage, Server, ServerResponse } from "node:http";
import { Server as SecureServer } from "node:https";
import type { Duplex } from "node:stream";
import { inspect } from "node:util";
import { checkPatience } from "../core/errors.js";
import { type Membership, NOT_JOINED } from "../core/interface.js";
import { noShard } from "../core/refusal.js";
import { InFlight } from "../core/waiting.js";
import { notMine } from "../responses/not-mine.js";
import { type Problem, problem } from "../responses/problem.js";
import { Attachment } from "./attachment.js";
import { answerCall, type CallServer, isCall } from "./calls.js";
import type { Exchange, KeyedEntry, Receiver } from "./exchange.js";
import { type GatewayHeaders, keyedRequest, takeGatewayHeaders } from "./gateway-headers.js";
import { intercept, type Method, observeListeners } from "./intercept.js";
import { gatewayKey, InvalidKey, type KeyFunction } from "./keys.js";
import { PlainExchange } from "./plain.js";
import { checkOpenPaths, isProven, pathOf, unproven } from "./proof.js";
import { UpgradeExchange } from "./upgrade.js";
import { deferContinue } from "./uploads.js";

const PROBE_PATH = "/.well-known/leasehold-member";
/**
 * The longest wait of a request from a gateway. It is short because the gateway retries by itself. For that, the
 * refusal must arrive before the gateway's deadline, and before the gateway begins to send a long body.
 */
const MAX_GATEWAY_PATIENCE_MS = 500;
const BEFORE_JOINING: Receiver = { memberId: NOT_JOINED, graceMs: 10_000, logger: console };
const OPTION_TYPES: Record<string, string> = { key: "function", patienceMs: "number", isLongPoll: "function" };

const attached = new WeakSet<Server>();
let lastExchangeId = 0;

/** The options of {@link ShardMiddleware}. */
export interface MiddlewareOptions {
  /**
   * If it returns a key, that key's shard is entered before your code sees the request. A request that a gateway has
   * routed by another key gets 400. Default: no shard is entered.
   */
  key?: KeyFunction;
  /** How long a request waits while its shard is loading, moving or without an owner. Default: 2,000. */
  patienceMs?: number;
  /**
   * Whether a GET is a long poll, which only waits for updates. Such a request is ended as soon as its shard moves or
   * the server closes.
   */
  isLongPoll?: (request: IncomingMessage) => boolean;
  /**
   * Whole paths, such as `/metrics`, that anybody who reaches this process's own port may request. Under
   * `shard-manager up`, any other request must have come through a gateway of the cluster. Default: none.
   */
  openPaths?: readonly string[];
}

/** @internal What the middleware needs of an executor. */
export interface Served<S, L> {
  readonly membership: Membership<S, L>;
  readonly calls: CallServer | undefined;
}

/** @internal The implementation of `ShardMiddleware`. That class documents the methods. */
export class Middleware<S, L> {
  readonly #options: MiddlewareOptions;
  readonly #openPaths: ReadonlySet<string>;
  readonly #isUnderUp: boolean;
  readonly #exchanges = new Attachment<Exchange<S, L>>();
  #membership: Membership<S, L> | undefined;
  /** Serves other processes' calls to objects. It is set if the executor has a store. */
  #calls: CallServer | undefined;

  /** `isUnderUp` says whether requests need a proof before the executor has joined, and so before it has any key. */
  constructor(options: MiddlewareOptions, isUnderUp: boolean) {
    checkOptions(options);
    this.#openPaths = new Set(options.openPaths);
    this.#isUnderUp = isUnderUp;
    this.#options = { ...options };
  }

  /** Until this call, requests that need a shard are refused. */
  onJoined({ membership, calls }: Served<S, L>): void {
    this.#calls = calls;
    this.#membership = membership;
  }

  attach(server: Server): void {
    if (![Server, SecureServer].some((kind) => server instanceof kind)) {
      throw new TypeError("server: expected a server of node:http or node:https, such as createServer(app)");
    }
    if (attached.has(server)) throw new TypeError("server: it has a ShardMiddleware already");
    attached.add(server);

    const open = new InFlight<Exchange<S, L>>();
    this.#interceptRequests(server, open);

    const close: Method = intercept(server, "close", (...args) => {
      const result = close(...args);
      for (const exchange of open.values()) exchange.onServerClosing();
      return result;
    });

    // Without a listener, Node.js would ask for the body before the request can be refused.
    server.on("checkContinue", (request, response) => {
      if (server.listenerCount("checkContinue") === 1) this.#emitAsRequest(server, request, response);
    });
  }

  /** Replaces `server.emit`, so that each new request gets an exchange, which stays in `open` until it has closed. */
  #interceptRequests(server: Server, open: InFlight<Exchange<S, L>>): void {
    const emit: Method = intercept(server, "emit", (...args) => {
      const [event, request, output] = args as [string, unknown, ServerResponse | Duplex];
      const isRequest = event === "request" || event === "checkContinue" || event === "upgrade";
      if (!isRequest || !(request instanceof IncomingMessage)) return emit(...args);

      observeListeners(server, event, this.#observe);
      // A `checkContinue` event is emitted again as `request`, and has its exchange by then.
      if (this.#exchanges.get(request)) return emit(...args);

      const exchange = this.#open(request, output);
      keepUntilClosed(open, exchange, output);
      const gateway = takeGatewayHeaders(request);

      const callListeners = (): void => {
        // The application's own `checkContinue` listeners must not see an `Expect` that the gateway added.
        const isGatewayExpect = event === "checkContinue" && gateway.isExpectAdded;
        if (isGatewayExpect) this.#emitAsRequest(server, request, output as ServerResponse);
        else emit(...args);
      };
      const askForBody = (): void => {
        if (event === "checkContinue") (output as ServerResponse).writeContinue();
      };

      const serving = exchange.scope.run(() =>
        event !== "upgrade" && this.#isForObjects(request)
          ? this.#serveCall(exchange, gateway, askForBody)
          : this.#serve(exchange, gateway, callListeners),
      );
      serving.catch((error) => exchange.fail(error));
      return true;
    });
  }

  /**
   * Passes a request with `Expect: 100-continue` to the ordinary listeners. If it can still be refused, its body is
   * asked for only when the application begins to read it.
   */
  #emitAsRequest(server: Server, request: IncomingMessage, response: ServerResponse): void {
    if (this.#exchanges.get(request)?.scope.entered) response.writeContinue();
    else deferContinue(request, response);
    server.emit("request", request, response);
  }

  entry(request: IncomingMessage | { raw: IncomingMessage }): KeyedEntry<S, L> {
    const exchange = this.#exchanges.get(request instanceof IncomingMessage ? request : request?.raw);
    if (!exchange) throw new TypeError("request: it did not come through a server that was given to attach");
    const entry = exchange.entry();
    if (!entry) throw new InvalidKey("key: the request has none");
    return entry;
  }

  readonly #observe: Method = (result, request) => this.#exchanges.get(request)?.waitFor(result);

  #open(request: IncomingMessage, output: ServerResponse | Duplex): Exchange<S, L> {
    const membership = this.#membership;
    const receiver = membership
      ? { memberId: membership.id, graceMs: membership.graceMs, logger: membership.logger }
      : BEFORE_JOINING;
    const exchange =
      output instanceof ServerResponse
        ? new PlainExchange<S, L>(request, output, receiver)
        : new UpgradeExchange<S, L>(request, output, receiver);
    this.#exchanges.set(request, exchange);
    return exchange;
  }

  /**
   * Whether this is a call to objects that the middleware answers. Before the executor has joined, it is not known
   * whether it has a store, so this assumes that it does.
   */
  #isForObjects(request: IncomingMessage): boolean {
    return isCall(request) && (this.#calls !== undefined || !this.#membership);
  }

  async #serveCall(exchange: Exchange<S, L>, gateway: GatewayHeaders, askForBody: () => void): Promise<void> {
    const { request, receiver } = exchange;
    const memberAnswer = checkMember(request, gateway, receiver.memberId);
    if (memberAnswer) return exchange.answer(memberAnswer);

    if (!this.#calls) throw notMine(noShard("this process has not joined yet"));
    const response = await answerCall(request, this.#calls, askForBody);
    if (response) exchange.answer(response);
  }

  /** Checks an ordinary request, enters its key's shard, and passes it to the application's listeners. */
  async #serve(exchange: Exchange<S, L>, gateway: GatewayHeaders, callListeners: () => void): Promise<void> {
    const { request, receiver } = exchange;
    const isFromGateway = gateway.member !== undefined;
    exchange.scope.isUnrouted = isFromGateway && !request.headers["leasehold-key"];
    exchange.scope.keyed = keyedRequest(request);
    const isKeylessUpload = exchange.scope.isUnrouted && gateway.expects;
    const memberAnswer = checkMember(request, gateway, receiver.memberId);
    if (memberAnswer) return exchange.answer(memberAnswer);
    if (!this.#mayServe(request, gateway)) return exchange.answer(unproven(gateway, receiver.logger));

    const membership = this.#membership;
    // A gateway can send a long body elsewhere only before it is read. So if no shard is served here, refuse an upload
    // without a key now, and not when its handler calls `newKey`.
    if (isKeylessUpload && membership && !membership.admitsAny())
      throw notMine(noShard("this process serves no shard now"));

    const key = this.#key(request);
    // The key that the gateway routed by must be the key that the service reads. Otherwise an access check may have
    // seen one key while the application uses the other.
    if (isFromGateway && key !== undefined && (gatewayKey(request) ?? key) !== key) {
      const why = "it differs from the key that the service reads; check the gateway's route.key";
      throw new InvalidKey(`leasehold-key: ${why}`);
    }

    exchange.scope.key = key ?? request.headers["leasehold-key"]?.toString();
    exchange.isLongPoll = request.method === "GET" && Boolean(this.#options.isLongPoll?.(request));
    if (key === undefined) return exchange.begin(callListeners);
    if (!membership) throw notMine(noShard("this process has not joined yet"));

    const shard = membership.shardOf(key);
    const { patienceMs = 2000 } = this.#options;
    const waitMs = isFromGateway ? Math.min(patienceMs, MAX_GATEWAY_PATIENCE_MS) : patienceMs;
    const call = membership.admit(shard) ?? (await membership.admitLater(shard, waitMs));
    if (exchange.hold(key, call, membership.stall)) exchange.begin(callListeners);
  }

  /** Whether the request has a gateway's proof, or needs none. */
  #mayServe(request: IncomingMessage, gateway: GatewayHeaders): boolean {
    const keys = this.#membership?.proofKeys;
    const needsProof = this.#membership ? keys !== undefined : this.#isUnderUp;
    return !needsProof || isProven(request, gateway, keys ?? []) || this.#openPaths.has(pathOf(request));
  }

  #key(request: IncomingMessage): string | undefined {
    try {
      return this.#options.key?.(request) ?? undefined;
    } catch (error) {
      throw error instanceof URIError ? new InvalidKey(error.message) : error;
    }
  }
}

/**
 * Answers a gateway's probe, or a request that is meant for another member, as happens when an address is reused. It
 * returns nothing for any other request.
 */
function checkMember(request: IncomingMessage, { member: meant }: GatewayHeaders, id: string): Problem | undefined {
  if (meant === undefined) return undefined;
  if (id === NOT_JOINED || id !== meant) {
    return problem(421, "WRONG_MEMBER", "the request is meant for another member than the one at this address");
  }
  return request.method === "GET" && request.url === PROBE_PATH ? { status: 204, headers: {}, body: "" } : undefined;
}

function keepUntilClosed<S, L>(open: InFlight<Exchange<S, L>>, exchange: Exchange<S, L>, output: EventEmitter): void {
  const keep = (): void => {
    const id = ++lastExchangeId;
    open.set(id, exchange);
    output.on("close", () => open.take(id));
  };
  // A pipelined response that never gets the socket is never closed, so keep it only once it has the socket.
  if (output instanceof ServerResponse && !output.socket) output.once("socket", keep);
  else keep();
}

function checkOptions(options: MiddlewareOptions): void {
  if (typeof options !== "object" || !options) throw new TypeError("options: expected an object, such as { key }");
  const { openPaths = [], ...others } = options;
  checkOpenPaths(openPaths);
  for (const [name, value] of Object.entries(others)) {
    const type = OPTION_TYPES[name];
    if (!type)
      throw new TypeError(`${name}: there is no such option; expected key, patienceMs, isLongPoll or openPaths`);
    if (value === undefined || typeof value === type) continue;
    throw new TypeError(`${name}: ${inspect(value)} is not accepted; expected a ${type}`);
  }
  checkPatience(options.patienceMs ?? 0);
}
