"""Accounts with entries, a timer and a derived row, and notes that are documents. With the variable BAD, edits do damage.

POST /accounts/KEY   pays 1 in, and answers the balance
POST /notes/KEY      appends to the text
GET /notes/KEY       the text
"""

import os
from dataclasses import dataclass
from datetime import timedelta

import leasehold
import pycrdt
import uvicorn
from fastapi import FastAPI
from leasehold.asgi import ShardMiddleware
from leasehold.yjs import YjsDocument

IS_BAD = "BAD" in os.environ


@dataclass
class Account:
    balance: int = 0


accounts = leasehold.Kind("account", initial=Account)
notes = leasehold.Kind("note", initial=str)


@accounts.table("public.balances", key="account")
def balance(_: str, account: Account) -> Account:
    return account


@accounts.method
def remind(account: leasehold.Turn[Account]) -> None:
    account.log("history").append("reminded")


@accounts.method
def pay(account: leasehold.Turn[Account]) -> int:
    if IS_BAD:
        account.state.balance = -1
        account.log("history").delete(1)
        account.map("junk").put("a", 1)
        account.cancel("reminder")
    else:
        account.state.balance += 1
        account.send(remind, account.key, after=timedelta(days=1), name="reminder")
    account.log("history").append(account.state.balance)
    return account.state.balance


class Editor(YjsDocument):
    def edit(self, words: str) -> str:
        with self.open() as doc:
            text = doc.get("text", type=pycrdt.Text)
            if IS_BAD and words:
                text.clear()
            text += words
            return str(text)


editors = notes.live(Editor)
app = FastAPI()


@app.post("/accounts/{key}")
async def pay_in(key: str) -> int:
    return await pay.call(key)


@app.post("/notes/{key}")
async def append(key: str) -> str:
    return await editors.use(key, lambda editor: editor.edit("bad" if IS_BAD else "good"))


@app.get("/notes/{key}")
async def read(key: str) -> str:
    return await editors.use(key, lambda editor: editor.edit(""))


app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[accounts, notes]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
