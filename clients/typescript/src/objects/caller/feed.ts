/** Follows logs from any process. Followers at the same cursor share one request, and its decoded entries (M7). */

import { unscoped } from "../../core/scope.js";
import type { Appended } from "../definitions/api.js";
import { encoded, type ValueEncoding } from "../values/encoding.js";
import type { Answers, Follow } from "../wire.js";
import type { Caller } from "./caller.js";
import { poll, Subscriber } from "./polling.js";

/** A feed keeps its latest answers for followers that are a little behind. */
const MAX_KEPT_PAGES = 32;
const MAX_KEPT_LENGTH = 4 * 1024 * 1024;
/** A follower lets the others run after so many entries of one page. */
const ENTRIES_PER_SLICE = 64;

interface Page {
  /** Where the next page begins. */
  readonly cursor: string;
  readonly entries: readonly Appended<unknown>[];
  readonly length: number;
}

export class Feeds {
  readonly #caller: Caller;
  readonly #feeds = new Map<string, Feed>();

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Makes a follower's first request, and throws its error. The result is for `follow`, and needs no clean-up. */
  async askFirst(
    start: Follow,
    encoding: ValueEncoding,
    signal: AbortSignal | undefined,
  ): Promise<SharedRequest | undefined> {
    if (signal?.aborted) return undefined;
    const request = (this.#feeds.get(idOf(start)) ?? new Feed(this.#caller, start, encoding)).first(start);
    const follower = new Subscriber(signal, () => request.leave(follower));
    if (!request.ending) await request.waitAs(follower);
    if (follower.stopped) return undefined;
    follower.stop();
    request.page();
    return request;
  }

  async *follow(
    start: Follow,
    encoding: ValueEncoding,
    signal: AbortSignal | undefined,
    first?: SharedRequest,
  ): AsyncGenerator<Appended<unknown>, void, undefined> {
    if (signal?.aborted) return;
    const id = idOf(start);
    const feed = this.#feeds.get(id) ?? new Feed(this.#caller, start, encoding);
    this.#feeds.set(id, feed);
    feed.followers++;
    let request = first ?? feed.first(start);
    const follower = new Subscriber(signal, () => {
      request.leave(follower);
      if (--feed.followers === 0) this.#feeds.delete(id);
    });
    try {
      for (;;) {
        if (!request.ending) await request.waitAs(follower);
        if (follower.stopped) return;
        const page = request.page();
        if (!page) return;
        for (const [at, entry] of page.entries.entries()) {
          if (at % ENTRIES_PER_SLICE === 0) await this.#caller.pacer.wait();
          if (follower.stopped) return;
          yield entry;
        }
        if (follower.stopped) return;
        request = feed.after(page.cursor);
      }
    } finally {
      follower.stop();
    }
  }
}

/** The requests for one log of one object. */
class Feed {
  followers = 0;
  readonly #caller: Caller;
  readonly #log: Follow;
  readonly #encoding: ValueEncoding;
  /** The first requests that have not left this process yet. Sharing an older one would give an older start. */
  readonly #starting = new Map<string, SharedRequest>();
  /** By cursor. */
  readonly #waiting = new Map<string, SharedRequest>();
  readonly #answered = new Map<string, SharedRequest>();
  #keptLength = 0;

  constructor(caller: Caller, { type, kind, key, log, timeout_ms }: Follow, encoding: ValueEncoding) {
    this.#encoding = encoding;
    this.#caller = caller;
    this.#log = { type, kind, key, log, timeout_ms };
  }

  /** It does not wait for an entry, and is not repeated, so that a follower learns at once what is wrong. */
  first(start: Follow): SharedRequest {
    const id = `${start.timeout_ms} ${start.last} ${start.cursor}`;
    let request = this.#starting.get(id);
    if (request && !request.abandoned) return request;
    if (this.#starting.size === 0) setImmediate(() => this.#starting.clear());
    request = new SharedRequest(async (abandon) => pageOf(await this.#caller.read(start, abandon), this.#encoding));
    this.#starting.set(id, request);
    return request;
  }

  after(cursor: string): SharedRequest {
    const known = this.#answered.get(cursor) ?? this.#waiting.get(cursor);
    if (known && !known.abandoned) return known;
    const request: SharedRequest = new SharedRequest(async (abandon) => {
      try {
        const answer = await poll(this.#caller, { ...this.#log, cursor, wait: true }, abandon);
        const page = answer && pageOf(answer, this.#encoding);
        // An object without entries has the same cursor in each of its lives, so what followed that is not kept.
        const isKept = !abandon.aborted && !cursor.startsWith("0-");
        if (page && page.cursor !== cursor && isKept) this.#keep(cursor, request, page);
        return page;
      } finally {
        if (this.#waiting.get(cursor) === request) this.#waiting.delete(cursor);
      }
    });
    this.#waiting.set(cursor, request);
    return request;
  }

  #keep(cursor: string, request: SharedRequest, { length }: Page): void {
    request.length = length;
    this.#answered.set(cursor, request);
    this.#keptLength += length;
    for (const [oldCursor, old] of this.#answered) {
      if (old === request || (this.#answered.size <= MAX_KEPT_PAGES && this.#keptLength <= MAX_KEPT_LENGTH)) return;
      this.#answered.delete(oldCursor);
      this.#keptLength -= old.length;
    }
  }
}

/** It is abandoned when the last follower that waits for it stops. */
export class SharedRequest {
  ending: { page: Page | undefined } | { error: unknown } | undefined;
  /** That of its entries' text. */
  length = 0;
  readonly #waiting = new Set<Subscriber>();
  readonly #abandon = new AbortController();

  constructor(ask: (abandon: AbortSignal) => Promise<Page | undefined>) {
    unscoped(() => ask(this.#abandon.signal)).then(
      (page) => this.#end({ page }),
      (error) => this.#end({ error }),
    );
  }

  get abandoned(): boolean {
    return this.#abandon.signal.aborted;
  }

  /** There is none if the process has left. */
  page(): Page | undefined {
    if (this.ending && "error" in this.ending) throw this.ending.error;
    return this.ending?.page;
  }

  waitAs(follower: Subscriber): Promise<void> {
    this.#waiting.add(follower);
    return follower.wait();
  }

  leave(follower: Subscriber): void {
    if (this.#waiting.delete(follower) && this.#waiting.size === 0) this.#abandon.abort();
  }

  #end(ending: SharedRequest["ending"]): void {
    this.ending = ending;
    for (const follower of this.#waiting) follower.wake();
    this.#waiting.clear();
  }
}

function idOf({ kind, log, key }: Follow): string {
  return `${kind} ${log} ${key}`;
}

function pageOf({ cursor, entries }: Answers["follow"], encoding: ValueEncoding): Page {
  return {
    cursor,
    entries: entries.map(([cursor, number, text]) => ({
      cursor,
      number,
      value: encoding.decode(encoded("json", text)),
    })),
    length: entries.reduce((sum, [cursor, , text]) => sum + cursor.length + text.length, 0),
  };
}
