"""The example `bank`, under uvicorn and on the testkit."""

import bank
from leasehold.testkit import TestShards
from web import calling


async def the_bank_moves_money_once_though_the_answer_of_a_commit_is_lost():
    async def send(key, **body):
        return await client.post("/accounts/a/transfers", json={"to": "b"} | body, headers={"Idempotency-Key": key})

    async def first_event(**headers):
        async with client.stream("GET", "/accounts/b/ledger", headers=headers) as stream:
            lines = stream.aiter_lines()
            return (await anext(lines)).removeprefix("id: "), await anext(lines)

    test = TestShards(shard_count=1, kinds=[bank.accounts])
    async with test, calling(bank.routes(test.shards)) as client:
        await test.assign(0)
        test.fail_next_commit(stored=True)
        for key, amount, number in (("1", 5, 1), ("1", 5, 1), ("2", 7, 2)):
            assert (await send(key, amount=amount)).json() == {"number": number}
        refusal = (await send("3", amount=989)).json()
        assert (refusal["code"], refusal["data"]) == ("INSUFFICIENT_FUNDS", {"InsufficientFunds": {"balance": 988}})
        for bad in ({"amount": 0}, {"amount": "5"}, {"amount": 1, "to": "b/c"}):
            assert (await send("4", **bad)).status_code == 422
        await test.deliver()
        assert [(await client.get(f"/accounts/{key}")).json() for key in "ab"] == [
            {"balance": 988, "last": 2},
            {"balance": 1012, "last": 2},
        ]
        cursor, data = await first_event()
        assert data == 'data: {"other": "a", "amount": 5, "transfer": 1}'
        _, data = await first_event(**{"Last-Event-ID": cursor})
        assert data == 'data: {"other": "a", "amount": 7, "transfer": 2}'
