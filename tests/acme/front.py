"""A backend, a DNS webhook, and a proxy in front of Pebble that injects faults.

Files in the working directory control the proxy. Each applies to one request and is then removed:

- `kill`: "before|after PATH PID" kills a process around the first request below PATH.
- `limit`: "SECONDS" refuses the next order with that `Retry-After`.
"""

import http.client
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ORDER = "/order-plz"


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def respond(self, status, body=b"", headers=()):
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


class Backend(Handler):
    def do_GET(self):
        self.respond(200, b"backend " + self.path.encode(), [("Content-Type", "text/plain")])

    def do_POST(self):
        record = json.loads(self.body())
        if self.headers["Authorization"] != "Bearer hook-token":
            return self.respond(401, b"wrong token")
        change = {"/dns/present": "add {fqdn} 1 TXT {value}", "/dns/cleanup": "delete {fqdn} TXT {value}"}[self.path]
        script = f"server 127.0.0.1\nupdate {change.format(**record)}\nsend\n"
        subprocess.run(["nsupdate", "-y", f"hmac-sha256:gate:{sys.argv[1]}"], input=script, text=True, check=True)
        self.respond(204)


def take(name):
    path = Path(name)
    text = path.read_text() if path.exists() else ""
    path.unlink(missing_ok=True)
    return text


class Front(Handler):
    def kill(self, moment):
        words = Path("kill").read_text().split() if Path("kill").exists() else []
        if words and words[0] == moment and self.path.startswith(words[1]):
            os.kill(int(take("kill").split()[2]), signal.SIGKILL)
            return True
        return False

    def forward(self):
        body = self.body()
        if self.path == ORDER:
            with open("order-times", "a") as times:
                print(int(time.time()), file=times)
            if seconds := take("limit").strip():
                problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"}
                headers = [("Retry-After", seconds), ("Content-Type", "application/problem+json")]
                return self.respond(429, json.dumps(problem).encode(), headers)
        if self.kill("before"):
            return
        context = ssl.create_default_context(cafile="certs/ca.pem")
        connection = http.client.HTTPSConnection("127.0.0.1", 14000, context=context)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        if self.kill("after"):
            return
        headers = [item for item in response.getheaders() if item[0] not in ("Content-Length", "Transfer-Encoding")]
        self.respond(response.status, response.read(), headers)

    do_GET = do_HEAD = do_POST = forward


front = ThreadingHTTPServer(("127.0.0.1", 14001), Front)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("certs/node1.pem", "certs/node1-key.pem")
front.socket = tls.wrap_socket(front.socket, server_side=True)
threading.Thread(target=front.serve_forever, daemon=True).start()
ThreadingHTTPServer(("127.0.0.1", 9001), Backend).serve_forever()
