/** The metrics of turns, the cache and live objects. The holder has those of the database. */

type CacheCounts = Readonly<Record<"count" | "bytes" | "evictions", number>>;

export type TurnCounts = Record<"committed" | "unchanged" | "repeated" | "failed" | "refused", number>;

export type LiveCounts = Record<"instances" | "connections", number>;

export class Metrics {
  waitingTurns = 0;
  readonly #cache: CacheCounts;
  readonly #turns = new Map<string, TurnCounts>();
  readonly #live = new Map<string, LiveCounts>();

  constructor(cache: CacheCounts) {
    this.#cache = cache;
  }

  addKind(kind: string): TurnCounts {
    const counts = { committed: 0, unchanged: 0, repeated: 0, failed: 0, refused: 0 };
    this.#turns.set(kind, counts);
    return counts;
  }

  addLiveKind(kind: string): LiveCounts {
    const counts = { instances: 0, connections: 0 };
    this.#live.set(kind, counts);
    return counts;
  }

  /** Adds these metrics to the holder's, before the end marker of `text`. */
  addTo(text: string): string {
    return `${text.replace(/# EOF\n?$/, "")}${this.text()}# EOF\n`;
  }

  text(): string {
    const { count, bytes, evictions } = this.#cache;
    const turns = [...this.#turns].flatMap(([kind, counts]) =>
      Object.entries(counts).map(([outcome, value]) => `_total{kind="${kind}",outcome="${outcome}"} ${value}`),
    );
    const families = [
      family("turns", "counter", "Turns by kind and outcome", turns),
      family("waiting_turns", "gauge", "Turns that wait for their key", [` ${this.waitingTurns}`]),
      family("cached", "gauge", "Objects in memory", [` ${count}`]),
      family("cached_bytes", "gauge", "The encoded size of the objects in memory", [` ${bytes}`]),
      family("evictions", "counter", "Objects that left a full cache or were idle", [`_total ${evictions}`]),
    ];
    if (this.#live.size > 0) {
      families.push(
        family("live_instances", "gauge", "Live instances in memory", this.#liveSamples("instances")),
        family("live_connections", "gauge", "Connections of live instances", this.#liveSamples("connections")),
      );
    }
    return families.join("");
  }

  #liveSamples(name: keyof LiveCounts): string[] {
    return [...this.#live].map(([kind, counts]) => `{kind="${kind}"} ${counts[name]}`);
  }
}

/** Each of `samples` is the rest of a line, after the family's name. */
function family(suffix: string, type: string, help: string, samples: string[]): string {
  const name = `leasehold_objects_${suffix}`;
  return `# HELP ${name} ${help}.\n# TYPE ${name} ${type}\n${samples.map((rest) => `${name}${rest}\n`).join("")}`;
}
