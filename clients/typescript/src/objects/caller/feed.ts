/** Follows logs and outputs. Followers at the same cursor share one request, and its decoded entries (M7). */

import { unscoped } from "../../core/scope.js";
import { NotRun } from "../errors.js";
import type { Answers, Follow, FollowedEntry } from "../wire.js";
import type { Caller } from "./caller.js";
import { poll, Subscriber } from "./polling.js";

/** A feed keeps its latest answers for followers that are a little behind. */
const MAX_KEPT_PAGES = 32;
const MAX_KEPT_LENGTH = 4 * 1024 * 1024;
/** A follower lets the others run after so many entries of one page. */
const ENTRIES_PER_SLICE = 64;
/** The end of a cursor that names neither a life of its object nor a commit. */
const ANY_LIFE = "-0-0";

/** A log or an output, and how its entries become events. */
interface Source<Event = unknown> {
  /** Followers with the same id share a feed. */
  readonly id: string;
  readonly start: Follow;
  decode(entry: FollowedEntry): Event;
  /** A log has no last event. */
  isLast?(event: Event): boolean;
}

/** What one follower asks for. */
export interface Subscription<Event = unknown> extends Source<Event> {
  readonly feeds: Feeds;
  readonly signal: AbortSignal | undefined;
  readonly throwOnStop: boolean;
}

interface Page {
  /** Where the next page begins. */
  readonly cursor: string;
  readonly entries: readonly unknown[];
  readonly isLast: boolean;
  readonly length: number;
}

export class Feeds {
  readonly #caller: Caller;
  readonly #feeds = new Map<string, Feed>();

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Makes a follower's first request, and throws its error. The result is for `follow`, and needs no clean-up. */
  async askFirst({ signal, ...source }: Subscription): Promise<SharedRequest | undefined> {
    if (signal?.aborted) return undefined;
    const request = (this.#feeds.get(source.id) ?? new Feed(this.#caller, source)).first(source.start);
    const follower = new Subscriber(signal, () => request.leave(follower));
    if (!request.ending) await request.waitAs(follower);
    if (follower.stopped) return undefined;
    follower.stop();
    request.page();
    return request;
  }

  async *follow<Event>(
    { signal, throwOnStop, ...source }: Subscription<Event>,
    first?: SharedRequest,
  ): AsyncGenerator<Event, void, undefined> {
    if (signal?.aborted) return;
    const { id, start } = source;
    const feed = this.#feeds.get(id) ?? new Feed(this.#caller, source);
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
        if (!page && throwOnStop) throw new NotRun("UNREACHABLE", "this process is stopping; go on at another one");
        if (!page) return;
        for (const [at, entry] of page.entries.entries()) {
          if (at % ENTRIES_PER_SLICE === 0) await this.#caller.pacer.wait();
          if (follower.stopped) return;
          yield entry as Event;
        }
        if (follower.stopped || page.isLast) return;
        request = feed.after(page.cursor);
      }
    } finally {
      follower.stop();
    }
  }
}

/** The requests for one log or output of one object. */
class Feed {
  followers = 0;
  readonly #caller: Caller;
  readonly #source: Source;
  /** The first requests that have not left this process yet. Sharing an older one would give an older start. */
  readonly #starting = new Map<string, SharedRequest>();
  /** By cursor. */
  readonly #waiting = new Map<string, SharedRequest>();
  readonly #answered = new Map<string, SharedRequest>();
  #keptLength = 0;

  constructor(caller: Caller, source: Source) {
    this.#caller = caller;
    this.#source = source;
  }

  /** It does not wait for an entry, and is not repeated, so that a follower learns at once what is wrong. */
  first(start: Follow): SharedRequest {
    const id = `${start.timeout_ms} ${start.last} ${start.cursor}`;
    let request = this.#starting.get(id);
    if (request && !request.abandoned) return request;
    if (this.#starting.size === 0) setImmediate(() => this.#starting.clear());
    request = new SharedRequest(async (abandon) => pageOf(await this.#caller.read(start, abandon), this.#source));
    // The name of an output may mean a newer task by the next read.
    if ("log" in start) this.#starting.set(id, request);
    return request;
  }

  after(cursor: string): SharedRequest {
    const known = this.#answered.get(cursor) ?? this.#waiting.get(cursor);
    if (known && !known.abandoned) return known;
    const request: SharedRequest = new SharedRequest(async (abandon) => {
      try {
        const answer = await poll(
          this.#caller,
          { ...this.#source.start, last: undefined, cursor, wait: true },
          abandon,
        );
        const page = answer && pageOf(answer, this.#source);
        if (page && !abandon.aborted && staysValid(cursor, page)) this.#keep(cursor, request, page);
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

/** The cursor that has only an entry's number. */
export function cursorAfter(number: number): string {
  return `${number}${ANY_LIFE}`;
}

/** Whether a later request for `cursor` may get `page` too. */
function staysValid(cursor: string, page: Page): boolean {
  // An object without entries has the same cursor in each of its lives.
  if (cursor.startsWith("0-") || cursor.endsWith(ANY_LIFE)) return false;
  // An operator may retry a task that has ended as failed.
  return page.cursor !== cursor && !page.isLast;
}

function pageOf({ cursor, entries }: Answers["follow"], source: Source): Page {
  const events = entries.map((entry) => source.decode(entry));
  return {
    cursor,
    entries: events,
    isLast: events.some((event) => source.isLast?.(event)),
    length: entries.reduce((sum, [cursor, , text]) => sum + cursor.length + text.length, 0),
  };
}
