/**
 * Follows logs and task outputs from any process.
 *
 * Many followers of one log, such as the browsers in a chat room, must not each ask the owner. So they share a "feed".
 * Followers at the same cursor share one request, and the "page" of decoded entries that answers it.
 */

import { unscoped } from "../../core/scope.js";
import { NotRun } from "../errors.js";
import type { Answers, Follow, FollowedEntry, FollowLog } from "../wire.js";
import type { Caller } from "./caller.js";
import { poll, Subscriber } from "./polling.js";

/** A feed keeps its latest answers for followers that are a little behind. */
export const MAX_KEPT_PAGES = 32;
export const MAX_KEPT_LENGTH = 4 * 1024 * 1024;
/**
 * A cursor has three parts: an entry's number, the object's life (from its creation to its deletion), and a commit. A
 * cursor that ends with this suffix matches any life and any commit.
 */
const ANY_LIFE = "-0-0";

/** A log or an output, and how its entries become events. */
interface Source<Event = unknown> {
  /** Followers with the same id share a feed. */
  readonly id: string;
  readonly start: Follow;
  decode(entry: FollowedEntry): Event;
  /** Whether no event follows this one. Only an output has a last event. */
  isLast?(event: Event): boolean;
}

/** What one follower asks for. */
export interface Subscription<Event = unknown> extends Source<Event> {
  readonly caller: Caller;
  readonly signal: AbortSignal | undefined;
  readonly throwOnStop: boolean;
  /** Whether the first page of a log must have `newest`. */
  readonly needsNewest?: boolean;
}

interface Page<Event = unknown> {
  /** Where the next page begins. */
  readonly cursor: string;
  readonly entries: readonly Event[];
  /** The number of the log's newest entry just after this page was read, or 0 if it had none. */
  readonly newest?: number;
  readonly isLast: boolean;
  /** The length of the entries' text. */
  readonly length: number;
}

/** A page as one follower gets it. */
interface FollowedPage<Event> extends Page<Event> {
  /** Whether the follower has every entry that was committed before it began. Ask for it with `needsNewest`. */
  readonly caughtUp: boolean;
}

/**
 * A follower has caught up after this many empty answers in a row, because its goal was deleted. One is not enough: it
 * may answer another follower's request from before this one began.
 */
const EMPTY_ANSWERS_AT_END = 2;

export class Feeds {
  readonly #caller: Caller;
  readonly #feeds = new Map<string, Feed>();

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Makes a follower's first request, and throws if that fails. Pass the result to `pages`, or just drop it. */
  async askFirst({ signal, ...source }: Subscription): Promise<SharedRequest | undefined> {
    if (signal?.aborted) return undefined;
    const request = (this.#feeds.get(source.id) ?? new Feed(this.#caller, source)).first(source.start);
    const follower = new Subscriber(signal, () => request.leave(follower));
    if (!request.ending) await request.waitAs(follower);
    if (follower.stopped) return undefined;

    follower.stop();
    // This throws the request's error, if it has one.
    request.page();
    return request;
  }

  /** Yields each answer to one follower. An answer may have no entries. */
  async *pages<Event>(
    { signal, throwOnStop, needsNewest, ...source }: Subscription<Event>,
    first?: SharedRequest,
  ): AsyncGenerator<FollowedPage<Event>, void, undefined> {
    if (signal?.aborted) return;

    const { id, start } = source;
    const feed = this.#feeds.get(id) ?? new Feed(this.#caller, source);
    this.#feeds.set(id, feed);
    feed.followers++;

    let request = first ?? feed.first(start, needsNewest);
    const follower = new Subscriber(signal, () => {
      request.leave(follower);
      if (--feed.followers === 0) this.#feeds.delete(id);
    });

    // The follower catches up at the entry that was newest after its first page.
    let goal: number | undefined;
    let emptyAnswers = 0;
    let caughtUp = !needsNewest;

    try {
      for (;;) {
        if (!request.ending) await request.waitAs(follower);
        if (follower.stopped) return;
        const page = request.page();
        if (!page && throwOnStop) throw new NotRun("UNREACHABLE", "this process is stopping; go on at another one");
        if (!page) return;

        if (!caughtUp) {
          const isFirst = goal === undefined;
          goal ??= page.newest ?? 0;
          emptyAnswers = isFirst || page.entries.length > 0 ? 0 : emptyAnswers + 1;
          caughtUp = numberIn(page.cursor) >= goal || emptyAnswers === EMPTY_ANSWERS_AT_END;
        }

        yield { ...(page as Page<Event>), caughtUp };
        if (follower.stopped || page.isLast) return;
        request = feed.after(page.cursor, { wait: caughtUp });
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
  /**
   * Followers' first requests from the current iteration of the event loop, which are not sent yet. A new follower may
   * share only these. A request that was sent earlier might start at an older entry than the new follower asked for.
   */
  readonly #starting = new Map<string, SharedRequest>();
  /** The later requests that are under way, by their cursors and by whether they wait for entries. */
  readonly #waiting = new Map<string, SharedRequest>();
  /** The latest answered requests, by their cursors, oldest first. */
  readonly #answered = new Map<string, SharedRequest>();
  #keptLength = 0;

  constructor(caller: Caller, source: Source) {
    this.#caller = caller;
    this.#source = source;
  }

  /** A follower's first request. It does not wait for an entry and is not repeated, so that an error shows at once. */
  first(start: Follow, needsNewest = false): SharedRequest {
    const id = `${needsNewest} ${start.timeout_ms} ${start.last} ${start.cursor}`;
    let request = this.#starting.get(id);
    if (request && !request.abandoned) return request;

    if (this.#starting.size === 0) setImmediate(() => this.#starting.clear());
    request = new SharedRequest(async (abandon) => {
      const page = pageOf(await this.#caller.read(start, abandon), this.#source);
      if (!needsNewest || !("log" in start)) return page;
      return { ...page, newest: await this.#newest(start, abandon) };
    });
    // Only logs share a first request. The name of an output may mean a newer task by the next read.
    if ("log" in start) this.#starting.set(id, request);
    return request;
  }

  async #newest({ kind, key, log, timeout_ms }: FollowLog, abandon: AbortSignal): Promise<number> {
    const question = { type: "page", kind, key, log, timeout_ms, reverse: true, limit: 1 } as const;
    const { entries } = await this.#caller.read(question, abandon);
    return Number(entries[0]?.[0] ?? 0);
  }

  /** The request for the entries after `cursor`. With `wait`, it waits until there are some. */
  after(cursor: string, { wait }: { wait: boolean }): SharedRequest {
    const id = `${wait} ${cursor}`;
    const known = this.#answered.get(cursor) ?? this.#waiting.get(id);
    if (known && !known.abandoned) return known;

    const request: SharedRequest = new SharedRequest(async (abandon) => {
      try {
        const answer = await poll(this.#caller, { ...this.#source.start, last: undefined, cursor, wait }, abandon);
        const page = answer && pageOf(answer, this.#source);
        if (page && !abandon.aborted && staysValid(cursor, page)) this.#keep(cursor, request, page);
        return page;
      } finally {
        if (this.#waiting.get(id) === request) this.#waiting.delete(id);
      }
    });
    this.#waiting.set(id, request);
    return request;
  }

  /** Keeps an answered request for slower followers, and drops the oldest ones beyond the limits. */
  #keep(cursor: string, request: SharedRequest, { length }: Page): void {
    // A request that waits and one that does not may both be answered for this cursor.
    if (this.#answered.has(cursor)) return;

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

/** One request that several followers wait for. It is abandoned when the last of them stops. */
export class SharedRequest {
  ending: { page: Page | undefined } | { error: unknown } | undefined;
  /** The length of its entries' text, once the feed keeps it. */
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

  /** Returns the page, or throws the request's error. There is no page if this process has left. */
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

/** Makes a cursor from an entry's number alone. */
export function cursorAfter(number: number): string {
  return `${number}${ANY_LIFE}`;
}

/** The number of the entry that a log's cursor comes after. */
function numberIn(cursor: string): number {
  return Number.parseInt(cursor, 10);
}

/** Whether a later request for `cursor` may get `page` too. */
function staysValid(cursor: string, page: Page): boolean {
  // Such a cursor does not name the object's life. If the object is deleted and created again, the same cursor must get
  // different entries.
  if (cursor.startsWith("0-") || cursor.endsWith(ANY_LIFE)) return false;
  // An empty page is soon out of date. A page with an output's end may also become outdated, because an operator can
  // retry a failed task.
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
