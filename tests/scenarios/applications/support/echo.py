"""A backend that repeats its request in the headers `Seen-Target` and `Seen-NAME`.

It waits for the seconds in `Wait`, sends each `Send: NAME: VALUE` as a header, and accepts any upgrade. Its log has the port and target of each request.
"""

import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        sys.stderr.write(f"{self.server.server_port} {self.requestline.split()[1]} {self.headers['X-Key']}\n")

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers["Upgrade"]:
            self.wfile.write(f"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: {self.headers['Upgrade']}\r\n\r\n".encode())
            time.sleep(float(self.headers["Wait"]))
            self.wfile.write(b"late\n")
            self.close_connection = True
            return
        time.sleep(float(self.headers.get("Wait", 0)))
        self.send_response(200)
        self.send_header("Seen-Target", self.requestline.split()[1])
        for name, value in self.headers.items():
            self.send_header(*(value.split(": ", 1) if name.lower() == "send" else (f"Seen-{name}", value)))
        self.send_header("Content-Length", 0)
        self.end_headers()

    do_POST = do_MOVE = do_GET


threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 9002), Echo).serve_forever, daemon=True).start()
ThreadingHTTPServer(("127.0.0.1", 9001), Echo).serve_forever()
