"""A worker that calls methods of the kind `job`, whether or not the service has them, and prints how they ended.

Its argument is a JSON list of `[count, method, key, arguments]`. A `#` in a method or a key becomes the call's number.
"""

import asyncio
import functools
import json
import sys
from collections import Counter
from typing import Any

import leasehold

jobs = leasehold.Kind("job", initial=str)
room = asyncio.Semaphore(64)


@functools.cache
def method(name: str, arguments: int) -> Any:
    return jobs.method(name=name)([lambda job: None, lambda job, a: None, lambda job, a, b: None][arguments])


async def call(name: str, key: str, arguments: list[object]) -> str:
    try:
        async with room:
            await method(name, len(arguments)).call(key, *arguments)
    except leasehold.LeaseholdError as error:
        return error.code
    return "OK"


async def main() -> None:
    ends: Counter[str] = Counter()
    async with leasehold.connect(kinds=[jobs]):
        for count, name, key, arguments in json.loads(sys.argv[1]):
            calls = (call(name.replace("#", it), key.replace("#", it), arguments) for it in map(str, range(count)))
            ends.update(await asyncio.gather(*calls))
    print("ends:", json.dumps(ends))


asyncio.run(main())
