"""people.py as the application of a unit. Its arguments are the tables that it declares."""

import os
import sys

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from people import People
from starlette.applications import Starlette

people = People(sys.argv[1:])
app = ShardMiddleware(Starlette(routes=[people.route()]), leasehold.join(kinds=[people.kind]))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
