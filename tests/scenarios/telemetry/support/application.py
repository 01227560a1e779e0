"""A backend and an authorization service, which know nothing about tracing. Every other call of /flaky fails."""

import itertools
import sys
import time

import flask

app = flask.Flask(__name__)
calls = itertools.count()


@app.route("/<path:path>")
def respond(path):
    time.sleep(0.05)
    return "ok", 503 if path == "flaky" and next(calls) % 2 == 0 else 200


app.run("127.0.0.1", int(sys.argv[1]))
