/**
 * One socket's part in an instance: it queues the socket's messages, and runs their handlers in order (N5).
 *
 * A connection exists from `accept`, so that no message is lost while its instance loads. It runs `connect`, then
 * `message` for each message, and `disconnect` once it is closed and has nothing left to handle. No handler is started
 * from inside a call that the application makes, such as `close`.
 */

import { inspect } from "node:util";
import { inHeldShard } from "../../core/scope.js";
import { isThenable } from "../../core/waiting.js";
import type { LiveConnection, LiveData, LiveSocket } from "./api.js";
import { shareOf, type Taker, weightOf } from "./budget.js";
import { type Close, closeFor, closeWith, TOO_FAST, TOO_LARGE, TOO_SLOW } from "./closes.js";
import { Delivery } from "./gate.js";
import type { Instance } from "./instance.js";
import type { Registry } from "./registry.js";
import { type Listener, Message, type Wire, wireFor } from "./sockets.js";

/** The socket is not read while more than this much of its input waits. */
const PAUSE_AT_BYTES = 4096;
/** The most input that waits, in case the socket cannot pause. It is also the most output that waits for `connect`. */
const MAX_QUEUED_BYTES = 16 * 1024 * 1024;

type HandlerName = "connect" | "message" | "disconnect";

interface Received {
  readonly data: LiveData;
  readonly size: number;
}

export class Connection implements LiveConnection, Listener, Taker {
  value: unknown;
  readonly wire: Wire;
  readonly #registry: Registry;
  /** It is set when the connection has reached its instance, which is before any handler runs. */
  #instance: Instance | undefined;
  readonly #inbox: Received[] = [];
  #inboxBytes = 0;
  #hasBegun = false;
  #takesInput: boolean;
  /** Whether either side has closed the connection. The wire's close may still wait in the gate. */
  #isClosed: boolean;
  /** Whether a message was too large. The messages before it are handled first. */
  #hasSentTooMuch = false;
  #isInHandler = false;
  #awaitsShare = false;
  #owesDisconnect = false;
  /** What `event` has sent while an async `connect` runs. It is set only during that `connect`. */
  #behindConnect: { messages: Message[]; bytes: number } | undefined;
  #send: LiveConnection["send"] | undefined;
  #close: LiveConnection["close"] | undefined;

  constructor(registry: Registry, socket: LiveSocket, value: unknown) {
    this.value = value;
    this.#registry = registry;
    this.wire = wireFor(socket, this, registry.ticker);
    this.#isClosed = this.wire.isClosed;
    this.#takesInput = !this.#isClosed;
  }

  get live(): Instance {
    return this.#instance as Instance;
  }

  /** Whether all that the connection has received is handled. */
  get isDrained(): boolean {
    return !this.#isInHandler && this.#inbox.length === 0;
  }

  /** Whether the connection needs no instance, because its client has left without a message. */
  get isAbandoned(): boolean {
    return this.#isClosed && this.#inbox.length === 0;
  }

  get isConnecting(): boolean {
    return this.#behindConnect !== undefined;
  }

  get isOpen(): boolean {
    return !this.#isClosed;
  }

  /** It is bound on first use, as is `close`, so that a connection which only hears broadcasts has no closure. */
  get send(): LiveConnection["send"] {
    this.#send ??= (data) => this.deliver(new Message(data));
    return this.#send;
  }

  get close(): LiveConnection["close"] {
    this.#close ??= (code = 1000, reason = "") => this.#closeInOrder({ ...closeWith(code, reason), isChosen: true });
    return this.#close;
  }

  deliver(message: Message): void {
    if (this.#isClosed) return;

    const waiting = this.#behindConnect;
    if (!waiting || !this.live.isInEvent) {
      this.live.gate.add(new Delivery(message, [this]));
      return;
    }

    waiting.messages.push(message);
    waiting.bytes += message.bytes.length;
    if (waiting.bytes > MAX_QUEUED_BYTES) this.shut(TOO_SLOW);
  }

  join(instance: Instance): void {
    this.#instance = instance;
  }

  /** Runs `connect`, and then the handlers of the early messages. The instance must have loaded. */
  begin(): void {
    if (this.isAbandoned) return;
    this.#hasBegun = true;
    if (!this.#isClosed) this.live.list(this);
    this.#call("connect", 0);
    this.#advance();
  }

  stopInput(): void {
    this.#takesInput = false;
  }

  /** Closes the connection without waiting for the gate, and drops its input. */
  shut(close: Close): void {
    this.#dropInput();
    this.onGone();
    this.wire.close(close);
  }

  onMessage(data: LiveData, size: number): void {
    if (!this.#takesInput) return;

    if (size > this.#registry.settings.maxMessageBytes) {
      this.#takesInput = false;
      this.#hasSentTooMuch = true;
    } else if (this.#inboxBytes > MAX_QUEUED_BYTES) {
      this.shut(TOO_FAST);
      return;
    } else {
      this.#inbox.push({ data, size });
      this.#inboxBytes += weightOf(size);
    }

    this.#advance();
    if (this.#inboxBytes > PAUSE_AT_BYTES) this.wire.setPaused(true);
  }

  onGone(): void {
    this.#isClosed = true;
    this.#takesInput = false;
    this.#instance?.unlist(this);

    queueMicrotask(() => {
      // A message of this connection may have been the first in the budget's queue.
      this.#instance?.budget.grant();
      this.#advance();
    });
  }

  onSocketError(error: unknown): void {
    this.#registry.log("warn", this.#instance?.key, `a socket failed: ${inspect(error)}`);
  }

  codeFor({ code, isChosen }: Close): number {
    const { closeCode } = this.#registry.settings;
    if (!closeCode || isChosen) return code;

    try {
      return closeWith(closeCode(code), "").code;
    } catch (error) {
      this.#registry.log("error", this.#instance?.key, `closeCode failed: ${inspect(error)}`);
      return code;
    }
  }

  onGranted(): void {
    this.#awaitsShare = false;
    this.#handleFirst();
    this.#advance();
  }

  /** Runs the handlers that are due, until one has to wait. */
  #advance(): void {
    const instance = this.#instance;
    if (!instance) return;
    if (!this.#hasBegun) {
      if (this.isAbandoned) instance.remove(this);
      return;
    }

    while (!this.#isInHandler && !this.#awaitsShare && this.#inbox[0]) {
      if (instance.budget.take(shareOf(this.#inbox[0].size), this)) this.#handleFirst();
      else this.#awaitsShare = true;
    }
    if (this.#inbox.length === 0) this.wire.setPaused(false);
    if (!this.isDrained) return;

    if (this.#hasSentTooMuch && !this.#isClosed) this.#closeInOrder(TOO_LARGE);
    if (this.#isClosed && this.#owesDisconnect) {
      this.#owesDisconnect = false;
      this.#call("disconnect", 0);
    }

    if (this.#isClosed && !this.#isInHandler) instance.remove(this);
    else instance.onProgress();
  }

  /** Handles the oldest message, whose share is taken. */
  #handleFirst(): void {
    const { data, size } = this.#inbox.shift() as Received;
    this.#inboxBytes -= weightOf(size);
    this.live.held.addCost(1);
    this.#call("message", shareOf(size), data);
  }

  #call(name: HandlerName, share: number, data: LiveData = ""): void {
    const { model } = this.live;
    const { settings } = this.#registry;

    this.#isInHandler = true;
    try {
      const result = inHeldShard(() =>
        name === "message" ? settings.message?.(model, this, data) : settings[name]?.(model, this),
      );
      if (isThenable(result)) {
        void this.#await(name, share, result);
        return;
      }
      if (name === "connect") this.#owesDisconnect = true;
    } catch (error) {
      this.#fail(name, error);
    }
    this.#endHandler(share);
  }

  async #await(name: HandlerName, share: number, result: PromiseLike<unknown>): Promise<void> {
    const { ticker } = this.#registry;
    if (name === "connect") this.#behindConnect = { messages: [], bytes: 0 };

    let isOverdue = false;
    const deadline = ticker.timeHandler((error) => {
      isOverdue = true;
      this.#fail(name, error);
      this.#endHandler(share);
    });

    try {
      await result;
      // Even a `connect` that returns too late gets its `disconnect`, which undoes what it has done.
      if (name === "connect") this.#owesDisconnect = true;
    } catch (error) {
      this.#fail(name, error);
    }

    ticker.delete(deadline);
    if (!isOverdue) this.#endHandler(share);
    this.#advance();
  }

  #endHandler(share: number): void {
    this.#isInHandler = false;
    this.#sendWhatWaitedForConnect();
    this.live.budget.giveBack(share);
  }

  #sendWhatWaitedForConnect(): void {
    const waiting = this.#behindConnect;
    if (!waiting) return;
    this.#behindConnect = undefined;
    for (const message of waiting.messages) this.deliver(message);
  }

  #fail(name: HandlerName, error: unknown): void {
    const close = closeFor(error);
    this.live.report(name, error, close);
    // A client whose `connect` has failed must hear no event.
    this.#behindConnect = undefined;
    this.#closeInOrder(close);
  }

  /** Closes the connection at once for the application, and for the client behind what was sent to it. */
  #closeInOrder(close: Close): void {
    const { wire } = this;
    this.#dropInput();

    if (!this.#isClosed) {
      this.#sendWhatWaitedForConnect();
      // If the close is dropped, it may have rested on a change that is lost. The client then gets the instance's code.
      this.live.gate.add({ size: 0, release: () => wire.close(close), drop: (instead) => wire.close(instead) });
    }
    this.onGone();
  }

  #dropInput(): void {
    if (this.#awaitsShare) this.live.budget.withdraw(this);
    this.#awaitsShare = false;
    this.#inbox.length = 0;
    this.#inboxBytes = 0;
  }
}
