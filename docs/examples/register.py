import json
import os
import signal
import sys
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Hello(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "6")
        self.end_headers()
        self.wfile.write(b"hello\n")


class Server(ThreadingHTTPServer):
    daemon_threads = False  # server_close waits for requests in progress


server = Server((os.environ.get("HOST", "127.0.0.1"), int(os.environ.get("PORT", "0"))), Hello)
address = "{}:{}".format(*server.server_address)
gateways = os.environ.get("GATEWAY", "http://127.0.0.1:9081").split(",")
headers = {"Content-Type": "application/json"}
if "TOKEN" in os.environ:
    headers["Authorization"] = "Bearer " + os.environ["TOKEN"]


def call(method: str, body: bytes | None = None, query: str = "", seconds: int = 4) -> None:
    for gateway in gateways:
        url = f"{gateway}/v1/services/orders/endpoints/{address}{query}"
        try:
            request = urllib.request.Request(url, body, headers | {"Raftgate-Timeout": f"{seconds}s"}, method=method)
            with urllib.request.urlopen(request, timeout=seconds + 1) as response:
                result = json.load(response)
            if "drain" in result:
                print("drain:", result["drain"]["state"], file=sys.stderr)
            if result.get("confirmed") is not False:
                return
        except OSError as error:
            print(method, url, error, file=sys.stderr)


threading.Thread(target=server.serve_forever).start()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
try:
    while True:
        call("PUT", json.dumps({"address": address, "ttl": "30s"}).encode())
        time.sleep(10)
finally:
    call("DELETE", query="?wait=drained&grace=10s", seconds=25)
    server.shutdown()
    server.server_close()
