"""The example `conversation`, whose task also calls its object. A release without tasks must not run that call."""

from conversation import objects, server
from conversation.provider import Answer
from leasehold import Task, Turn

think = objects.think.function


@objects.conversations.method
def checkpoint(account: Turn[objects.Account]) -> None:
    """old.py has it too."""


async def think_and_call(task: Task, context: list[str]) -> Answer:
    answer = await think(task, context)
    await task.call(checkpoint)
    return answer


objects.think.function = think_and_call
server.main()
