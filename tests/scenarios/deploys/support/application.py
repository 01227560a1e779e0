"""A backend for gunicorn and Granian (`wsgi`) and uvicorn (`asgi`). It appends each request's path to received.txt."""

import asyncio
import os
import time

VERSION = os.environ.get("VERSION", "1")


def note(path):
    with open("received.txt", "a") as file:
        file.write(f"{VERSION} {path}\n")


def status(path):
    return 500 if VERSION == "unready" or (VERSION == "harmful" and path != "/") else 200


def wsgi(environ, start_response):
    path = environ["PATH_INFO"]
    note(path)
    length = len(environ["wsgi.input"].read())
    time.sleep(5 if path.startswith("/slow") else 0)
    start_response(f"{status(path)} Done", [("Content-Type", "text/plain")])
    return [f"{VERSION} {length}".encode()]


async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        return
    path = scope["path"]
    note(path)
    if scope["type"] == "websocket":
        await receive()
        await send({"type": "websocket.accept"})
        while (await receive())["type"] == "websocket.receive":
            await send({"type": "websocket.send", "text": str(os.getpid())})
        return
    length, has_more = 0, True
    while has_more:
        message = await receive()
        length, has_more = length + len(message.get("body", b"")), message.get("more_body")
    await asyncio.sleep(5 if path.startswith("/slow") else 0)
    media = b"text/event-stream" if path == "/events" else b"text/plain"
    await send({"type": "http.response.start", "status": status(path), "headers": [(b"content-type", media)]})
    while path == "/events":
        await send({"type": "http.response.body", "body": f"data: {os.getpid()}\n\n".encode(), "more_body": True})
        await asyncio.sleep(0.2)
    await send({"type": "http.response.body", "body": f"{VERSION} {length}".encode()})
