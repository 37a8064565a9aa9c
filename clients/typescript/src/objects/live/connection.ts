/**
 * One socket's part in an instance: it queues the socket's messages, and runs their handlers in order (N5).
 *
 * A connection exists from `accept`, so that no message is lost while its user is checked or its instance loads. It
 * runs `connect`, then `message` for each message, and `disconnect` once it is closed and has nothing left to handle.
 * No handler is started from inside a call that the application makes, such as `close`.
 */

import { setImmediate as nextIteration } from "node:timers/promises";
import { readable } from "../../core/errors.js";
import { Deferred, isThenable } from "../../core/waiting.js";
import type { LiveConnection, LiveData } from "./api.js";
import { Share, type Taker } from "./budget.js";
import { type Close, closeFor, closeWith, FAILED, TOO_FAST, TOO_LARGE, TOO_SLOW } from "./closing.js";
import { Delivery, type Recipient } from "./gate.js";
import { currentRun, HandlerRun, type Origin } from "./handler-run.js";
import type { Instance } from "./instance.js";
import { Newcomer } from "./newcomer.js";
import { type Burst, type Item, Message } from "./outbox.js";
import { Pump, type PumpOwner } from "./pump.js";
import type { Registry } from "./registry.js";
import type { Socket } from "./sockets.js";
import type { WsListener } from "./ws-socket.js";

/** The socket is not read while more than this much of its input waits. */
const PAUSE_AT_BYTES = 4096;
/** The most input that waits, in case the socket cannot pause. */
const MAX_QUEUED_BYTES = 16 * 1024 * 1024;
/** What a message counts at least towards those two bounds. */
const MIN_MESSAGE_BYTES = 256;

interface Received {
  readonly data: LiveData;
  readonly size: number;
}

export class Connection implements LiveConnection, PumpOwner, Recipient, Taker, WsListener {
  value: unknown;
  /** It is unset if the key is invalid. */
  readonly key: string | undefined;
  readonly #registry: Registry;
  readonly #pump: Pump;
  /** It is set when the connection has reached its instance, which is before any handler runs. */
  #instance: Instance | undefined;
  readonly #inbox: Received[] = [];
  #inboxBytes = 0;
  #hasBegun = false;
  /** Whether `connect` or `disconnect` waits for the pacer. */
  #awaitsPacer = false;
  #takesInput: boolean;
  /** Whether either side has closed the connection. The pump's close may still wait in the gate. */
  #isClosed: boolean;
  /** Whether a message was too large. The messages before it are handled first. */
  #hasSentTooMuch = false;
  /** The handler that is running. */
  #run: HandlerRun | undefined;
  /** The share for which the oldest message waits. */
  #awaitedShare: Share | undefined;
  #owesDisconnect = false;
  /** It is set from the start of `connect`, until the gate has released all that was sent before it returned. */
  #newcomer: Newcomer | undefined;
  /** The calls of `drain` that wait. */
  #drains: Set<Deferred> | undefined;
  #send: LiveConnection["send"] | undefined;
  #close: LiveConnection["close"] | undefined;

  constructor(registry: Registry, key: string | undefined, adapt: (listener: WsListener) => Socket) {
    this.#registry = registry;
    this.key = key;
    this.#pump = new Pump(adapt(this), this, registry.ticker);
    this.#isClosed = this.#pump.isClosed;
    this.#takesInput = !this.#isClosed;
  }

  get live(): Instance {
    return this.#instance as Instance;
  }

  /** Whether all that the connection has received is handled. */
  get isIdle(): boolean {
    return !this.#run && !this.#awaitsPacer && this.#inbox.length === 0;
  }

  /** Whether the connection needs no instance, because its client has left without a message. */
  get isAbandoned(): boolean {
    return this.#isClosed && this.#inbox.length === 0;
  }

  get isOpen(): boolean {
    return !this.#isClosed;
  }

  /** It is bound on first use, as is `close`, so that a connection which only hears broadcasts has no closure. */
  get send(): LiveConnection["send"] {
    this.#send ??= (data) => this.#enqueue(new Message(data));
    return this.#send;
  }

  get close(): LiveConnection["close"] {
    this.#close ??= (code = 1000, reason = "") => this.#closeInOrder({ ...closeWith(code, reason), isChosen: true });
    return this.#close;
  }

  async drain(): Promise<void> {
    if (!this.#isClosed) {
      const taken = new Deferred();
      this.#drains ??= new Set();
      this.#drains.add(taken);
      this.#enqueue(() => taken.resolve());

      await (currentRun()?.deadline.restartAfter(taken.promise) ?? taken.promise);
      this.#drains.delete(taken);
    }

    // A loop that sends and drains must not block the event loop if the socket takes everything at once.
    await nextIteration();
  }

  join(instance: Instance): void {
    this.#instance = instance;
    this.#pump.lanes = instance.lanes;
  }

  /** Runs `connect`, and then the handlers of the early messages. The instance must have loaded. */
  begin(): void {
    if (this.isAbandoned || !this.live.handlesInput) return;
    if (!this.#mayRunAmongArrivals()) return;
    this.#hasBegun = true;

    const run = new HandlerRun("connect", this);
    if (!this.#isClosed) {
      this.#newcomer = new Newcomer(run, this.#pump, () => this.#shutForLimit(TOO_SLOW));
      this.live.list(this);
    }
    this.#call(run);
    this.#advance();
  }

  stopInput(): void {
    this.#takesInput = false;
  }

  /** Drops the messages that wait, and takes no more. */
  dropInput(): void {
    if (this.#awaitedShare) this.live.budget.withdraw(this.#awaitedShare);
    this.#awaitedShare = undefined;
    this.#takesInput = false;
    this.#inbox.length = 0;
    this.#inboxBytes = 0;
  }

  /** Closes the connection without waiting for the gate, and drops its input. */
  shut(close: Close): void {
    this.dropInput();
    this.#markClosed();
    this.#pump.close(close);
  }

  write(item: Item, origin: Origin, burst: Burst): void {
    if (this.#newcomer) this.#newcomer.write(item, origin, burst);
    else this.#pump.write(item, burst);
  }

  onMessage(data: LiveData, isText: boolean): void {
    if (!this.#takesInput) return;

    const size = typeof data === "string" ? Buffer.byteLength(data) : data.length;
    if (size > this.#registry.settings.maxMessageBytes) {
      this.onTooLarge();
    } else if (this.#inboxBytes > MAX_QUEUED_BYTES) {
      this.#shutForLimit(TOO_FAST);
    } else {
      this.#inbox.push({ data: isText ? data.toString() : data, size });
      this.#inboxBytes += Math.max(size, MIN_MESSAGE_BYTES);
      this.#advance();
      if (this.#inboxBytes > PAUSE_AT_BYTES) this.#pump.setPaused(true);
    }
  }

  onTooLarge(): void {
    if (!this.#takesInput) return;
    this.#takesInput = false;
    this.#hasSentTooMuch = true;
    this.#registry.reporter.connectionClosed(this.key, TOO_LARGE);
    this.#advance();
  }

  onClosed(isTooLarge = false): void {
    if (isTooLarge) this.#registry.reporter.connectionClosed(this.key, TOO_LARGE);
    this.#pump.stop();
    this.#markClosed();
  }

  onGivenUp(close: Close): void {
    this.#registry.reporter.connectionClosed(this.key, close);
    this.#markClosed();
  }

  onSocketError(error: unknown): void {
    this.#registry.reporter.socketFailed(this.key, readable(error));
  }

  codeFor({ code, isChosen }: Close): number {
    const { closeCode } = this.#registry.settings;
    if (!closeCode || isChosen) return code;

    try {
      return closeWith(closeCode(code), "").code;
    } catch (error) {
      this.#registry.reporter.stepEnded(this.key, "closeCode", { error: readable(error), close: FAILED });
      return code;
    }
  }

  onGranted(share: Share): void {
    this.#awaitedShare = undefined;
    this.#handleFirst(share);
    this.#advance();
  }

  #enqueue(item: Item): void {
    if (!this.#isClosed) this.live.gate.add(new Delivery(item, this.live.origin, [this]));
  }

  /** Whether `connect` or `disconnect` may run now. If not, the connection goes on in its turn. */
  #mayRunAmongArrivals(): boolean {
    const { pacer, arrivals } = this.live.lanes;
    if (pacer.mayRun(arrivals)) return true;

    this.#awaitsPacer = true;
    pacer.enqueue(arrivals, () => {
      this.#awaitsPacer = false;
      if (!this.#hasBegun) this.begin();
      this.#advance();
    });
    return false;
  }

  /** Runs the handlers that are due, until one has to wait. */
  #advance(): void {
    const instance = this.#instance;
    if (!instance) return;
    if (!this.#hasBegun) {
      if (this.isAbandoned) instance.remove(this);
      return;
    }

    while (!this.#run && !this.#awaitedShare && this.#inbox[0]) {
      const share = new Share(this.#inbox[0].size, this);
      if (instance.budget.take(share)) this.#handleFirst(share);
      else this.#awaitedShare = share;
    }
    if (this.#inbox.length === 0) this.#pump.setPaused(false);
    if (!this.isIdle) return;

    if (this.#hasSentTooMuch && !this.#isClosed) this.#closeInOrder(TOO_LARGE);
    if (this.#isClosed && this.#owesDisconnect) {
      if (!this.#mayRunAmongArrivals()) return;
      this.#owesDisconnect = false;
      this.#call(new HandlerRun("disconnect", this));
    }

    if (this.#isClosed && !this.#run) instance.remove(this);
    else instance.onProgress();
  }

  /** Handles the oldest message, whose share is taken. */
  #handleFirst(share: Share): void {
    const { data, size } = this.#inbox.shift() as Received;
    this.#inboxBytes -= Math.max(size, MIN_MESSAGE_BYTES);
    this.live.held.addCost(1);
    this.#call(new HandlerRun("message", this), share, data);
  }

  #call(run: HandlerRun, share?: Share, data: LiveData = ""): void {
    const { name } = run;
    const { model } = this.live;
    const { settings } = this.#registry;
    const handle = (): unknown =>
      name === "message" ? settings.message?.(model, this, data) : settings[name]?.(model, this);

    this.#run = run;
    const began = performance.now();
    try {
      const result = settings[name] && this.live.runAs(name, handle, run);
      if (isThenable(result)) {
        void this.#await(run, share, result, began);
        return;
      }
      this.#onReturned(run);
    } catch (error) {
      this.#onFailed(run, error);
    }
    this.#endHandler(share, began);
  }

  async #await(run: HandlerRun, share: Share | undefined, result: PromiseLike<unknown>, began: number): Promise<void> {
    if (share) this.live.budget.noteAsync(share);
    run.deadline.start(this.#registry.ticker, (error) => {
      this.#onFailed(run, error);
      this.#endHandler(share, began);
    });

    try {
      await result;
      this.#onReturned(run);
    } catch (error) {
      this.#onFailed(run, error);
    }

    run.deadline.stop();
    // A handler that was overdue has been ended already.
    if (this.#run === run) this.#endHandler(share, began);
    this.#advance();
  }

  #onReturned(run: HandlerRun): void {
    if (this.#run === run) this.#registry.reporter.stepEnded(this.key, run.name);
    if (run.name !== "connect") return;

    // Even a `connect` that returns too late gets its `disconnect`, which undoes what it has done.
    this.#owesDisconnect = true;
    const newcomer = this.#newcomer;
    if (!newcomer || this.#isClosed) return;

    const forget = (): void => {
      this.#newcomer = undefined;
    };
    const release = (burst: Burst): void => {
      newcomer.admit(burst);
      forget();
    };
    this.live.gate.add({ size: 0, release, drop: forget });
  }

  #onFailed({ name }: HandlerRun, thrown: unknown): void {
    const error = readable(thrown);
    const close = closeFor(error);
    this.live.report(name, { error, close });
    this.#closeInOrder(close);
  }

  #endHandler(share: Share | undefined, began: number): void {
    this.#run = undefined;
    this.live.lanes.pacer.charge(performance.now() - began);
    if (share) this.live.budget.giveBack(share);
  }

  #shutForLimit(close: Close): void {
    this.#registry.reporter.connectionClosed(this.key, close);
    this.shut(close);
  }

  /** Closes the connection at once for the application, and for the client behind what was sent to it. */
  #closeInOrder(close: Close): void {
    this.dropInput();

    if (!this.#isClosed) {
      // If the close is dropped, it may have rested on a change that is lost. The client then gets the instance's code.
      const drop = (): void => this.#pump.close(this.live.closeOf(this));
      this.live.gate.add({ size: 0, release: () => this.#pump.close(close), drop });
    }
    this.#markClosed();
  }

  #markClosed(): void {
    this.#isClosed = true;
    this.#takesInput = false;
    this.#instance?.unlist(this);
    if (this.#run?.name === "connect") this.#newcomer?.refuse();
    for (const drain of this.#drains ?? []) drain.resolve();

    queueMicrotask(() => {
      // A message of this connection may have been the first in the budget's queue.
      this.#instance?.budget.grant();
      this.#advance();
    });
  }
}
