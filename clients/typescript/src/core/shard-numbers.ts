/**
 * A map from shards to numbers that is cheap to encode as JSON again and again.
 *
 * Every claim, the executor's regular report to its holder, lists all shards. So the shards are kept in blocks, each
 * with its JSON text, and only the blocks that have changed are encoded again.
 */

const BLOCK_SHARDS = 64;

export class ShardNumbers {
  readonly #blocks = new Map<number, { values: Map<number, number | bigint>; text?: string }>();

  /** Sets the number of `shard`. A `value` of `undefined` removes the shard. */
  set(shard: number, value: number | bigint | undefined): void {
    const index = Math.floor(shard / BLOCK_SHARDS);
    const values = this.#blocks.get(index)?.values ?? new Map();
    if (values.get(shard) === value) return;

    if (value === undefined) values.delete(shard);
    else values.set(shard, value);
    // Replacing the block drops its cached text.
    if (values.size === 0) this.#blocks.delete(index);
    else this.#blocks.set(index, { values });
  }

  /** Encodes all shards as one JSON object. */
  encode(): string {
    const texts = [...this.#blocks.values()].map((block) => {
      block.text ??= [...block.values].map(([shard, value]) => `"${shard}":${value}`).join();
      return block.text;
    });
    return `{${texts.join()}}`;
  }
}
