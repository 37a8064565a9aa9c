"""A live object in Django, in place of a consumer and its channel layer. It needs channels, starlette and uvicorn.

Django has no WebSockets of its own, so the routing and the login come from Channels, and the socket from Starlette.

Use this as `mysite/asgi.py`, and the chat of docs/live/rooms.md as `mysite/chat.py`. Run `mysite.asgi:application` with
uvicorn, as docs/live/frameworks.md shows, under `--key 'path:/rooms/{key}'`. Daphne and `manage.py runserver` do not
work, because they send no lifespan events, on which the middleware joins.
"""

import os

from django.core.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
site = get_asgi_application()  # before any import of a model

import leasehold.asgi
from channels.auth import AuthMiddlewareStack
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import AllowedHostsOriginValidator
from django.urls import path
from starlette.types import Receive, Scope, Send
from starlette.websockets import WebSocket

from .chat import chats, rooms


async def chat(scope: Scope, receive: Receive, send: Send) -> None:
    socket = WebSocket(scope, receive, send)
    if scope["user"].is_authenticated:
        await chats.accept(scope["url_route"]["kwargs"]["room"], socket, scope["user"].get_username())
    else:
        await socket.close()  # answers 403


sockets = AllowedHostsOriginValidator(AuthMiddlewareStack(URLRouter([path("rooms/<room>/socket", chat)])))
routes = ProtocolTypeRouter({"http": site, "websocket": sockets})
application = leasehold.asgi.ShardMiddleware(routes, leasehold.join(kinds=[rooms]))
