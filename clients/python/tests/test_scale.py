"""The work of a move does not grow with the shards that stay."""

import sys
from pathlib import Path

import leasehold
from support import joined


async def counted_move(count):
    """The lines of the package that run when one of `count` shards moves."""
    package, lines = str(Path(leasehold.__file__).parent), 0

    def trace(frame, *_):
        nonlocal lines
        if not frame.f_code.co_filename.startswith(package):
            return None
        lines += 1
        return trace

    async with joined() as (holder, shards):
        own = dict.fromkeys(map(str, range(count)), 1)
        holder.say(own=own, shard_count=count)
        await holder.claim(have=own, loading=None)
        for shard in range(count):
            async with shards.enter_shard(shard):
                pass
        holder.say(own=own, shard_count=count)
        await holder.claim(calls=own)
        del own["0"]
        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            holder.say(own=own, leaving={"0": 60_000}, shard_count=count)
            await holder.claim(have=own, calls=own)
        finally:
            sys.settrace(previous)
    return lines


async def a_move_runs_no_code_for_the_shards_that_stay():
    assert await counted_move(1024) < 2 * await counted_move(2)
