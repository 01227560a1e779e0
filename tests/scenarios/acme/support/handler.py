"""The parts that the mocks share. The program's argument is the key of the test's BIND."""

import subprocess
import sys
from http.server import BaseHTTPRequestHandler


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


def update(*changes):
    script = "".join(["server 127.0.0.1\nzone test\n", *(f"update {change}\n" for change in changes), "send\n"])
    subprocess.run(["nsupdate", "-y", f"hmac-sha256:gate:{sys.argv[1]}"], input=script, text=True, check=True)
