"""A backend that echoes requests, and a client that never retries.

Usage: traffic.py backend, or traffic.py get|post new|reused

The client opens a new connection for each request, or reuses one until a response closes it. It
prints the outcome of each request, and ends once the file `stop` exists.
"""

import http.client
import itertools
import sys
import time
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

# The backend's response time in seconds. It keeps requests in flight while a node stops.
LATENCY = 0.02


class Backend(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_GET(self):
        body = self.path.encode() + self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(LATENCY)
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


def send_requests(method, reuse):
    connection = http.client.HTTPConnection("127.0.0.1", 8080, timeout=10)
    for count in itertools.count():
        if Path("stop").exists():
            return
        path = f"/echo/{count}"
        body = f"{count:1000}".encode() if method == "POST" else b""
        try:
            connection.request(method, path, body or None)
            response = connection.getresponse()
            received = response.read()
            is_echo = response.status == 200 and received == path.encode() + body
            failure = None if is_echo else f"{response.status} {received[:200]}"
        except (OSError, http.client.HTTPException) as error:
            failure = repr(error)
        now = datetime.now(UTC).time()
        print(f"failed {now} {path}: {failure}" if failure else "ok", flush=True)
        if failure or not reuse:
            connection.close()


if sys.argv[1] == "backend":
    ThreadingHTTPServer(("127.0.0.1", 9001), Backend).serve_forever()
else:
    send_requests(sys.argv[1].upper(), reuse=sys.argv[2] == "reused")
