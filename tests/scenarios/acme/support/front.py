"""A backend, a DNS webhook, and a proxy in front of Pebble that injects faults.

Files in the working directory control the proxy. Each applies to one request and is then removed:

- `kill`: "before|after PATH PID" kills a process around the first request below PATH.
- `limit`: "SECONDS" refuses the next order with that `Retry-After`.

These apply for as long as they exist:

- `fault`: {"path", "text", "status", "type", "detail", "delay"} refuses the requests below a path that have the text in their JWS.
- `processing`: "SECONDS" shows finalized orders as processing, with that `Retry-After`.
- `ahead`: "SECONDS" signs certificates again with `certs/ca.pem`, valid from that far in the future.

The file `requests` lists the time and path of each request. Port 80 of 127.0.2.1 is a CDN that reaches node 1 only by HTTPS.
"""

import base64
import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from http.server import ThreadingHTTPServer
from pathlib import Path

from handler import Handler

ORDER = "/order-plz"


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


class Cdn(Handler):
    def do_GET(self):
        host = self.headers["Host"].split(":")[0]
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPConnection(host)
        connection.sock = context.wrap_socket(socket.create_connection(("127.0.1.1", 443)), server_hostname=host)
        connection.request("GET", self.path)
        response = connection.getresponse()
        self.respond(response.status, response.read())


def peek(name):
    try:
        return Path(name).read_text().strip()
    except FileNotFoundError:
        return ""


def take(name):
    text = peek(name)
    Path(name).unlink(missing_ok=True)
    return text


def signed_text(body):
    parts = json.loads(body or "{}")
    return "".join(base64.urlsafe_b64decode(parts.get(name, "") + "==").decode() for name in ("protected", "payload"))


def postdated(chain, seconds):
    # OpenSSL does not sign another CA's certificate, but it signs a request with the same names and key.
    Path("key.pem").write_bytes(subprocess.check_output(["openssl", "x509", "-pubkey", "-noout"], input=chain))
    convert = ["openssl", "x509", "-x509toreq", "-key", "certs/ca-key.pem", "-copy_extensions", "copy", "-ext", "subjectAltName"]
    request = subprocess.check_output(convert, input=chain)
    request = request[request.index(b"-----BEGIN") :]
    sign = ["openssl", "x509", "-req", "-copy_extensions", "copy", "-force_pubkey", "key.pem", "-CA", "certs/ca.pem", "-CAkey", "certs/ca-key.pem"]
    return subprocess.check_output(["faketime", "-f", f"+{seconds}s", *sign], input=request)


class Front(Handler):
    def kill(self, moment):
        words = peek("kill").split()
        if words and words[0] == moment and self.path.startswith(words[1]):
            os.kill(int(take("kill").split()[2]), signal.SIGKILL)
            return True
        return False

    def refuse(self, fault):
        headers = [("Retry-After", fault["delay"])] if "delay" in fault else []
        if "type" not in fault:
            return self.respond(fault["status"], b"<html>", headers)
        problem = {"type": f"urn:ietf:params:acme:error:{fault['type']}", "detail": fault["detail"]}
        return self.respond(fault["status"], json.dumps(problem).encode(), [*headers, ("Content-Type", "application/problem+json")])

    def forward(self):
        body = self.body()
        with open("requests", "a") as requests:
            print(time.time(), self.path, file=requests)
        fault = json.loads(peek("fault") or "{}")
        if fault and self.path.startswith(fault["path"]) and fault.get("text", "") in signed_text(body):
            return self.refuse(fault)
        if self.path == ORDER:
            with open("order-times", "a") as times:
                print(int(time.time()), file=times)
            if seconds := take("limit"):
                return self.refuse({"status": 429, "type": "rateLimited", "detail": "too many orders", "delay": seconds})
        if self.kill("before"):
            return
        context = ssl.create_default_context(cafile="certs/ca.pem")
        connection = http.client.HTTPSConnection("127.0.0.1", 14000, context=context)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        if self.kill("after"):
            return
        headers = [item for item in response.getheaders() if item[0] not in ("Content-Length", "Transfer-Encoding")]
        body = response.read()
        if (seconds := peek("processing")) and b'"finalize"' in body and json.loads(body)["status"] in ("processing", "valid"):
            body = json.dumps({**json.loads(body), "status": "processing", "certificate": None}).encode()
            headers = [item for item in headers if item[0] != "Retry-After"] + [("Retry-After", seconds)]
        if (seconds := peek("ahead")) and body.startswith(b"-----BEGIN"):
            body = postdated(body, seconds)
        self.respond(response.status, body, headers)

    do_GET = do_HEAD = do_POST = forward


front = ThreadingHTTPServer(("127.0.0.1", 14001), Front)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("certs/node1.pem", "certs/node1-key.pem")
front.socket = tls.wrap_socket(front.socket, server_side=True)
threading.Thread(target=front.serve_forever, daemon=True).start()
if "WITHOUT_CDN" not in os.environ:
    threading.Thread(target=ThreadingHTTPServer(("127.0.2.1", 80), Cdn).serve_forever, daemon=True).start()
ThreadingHTTPServer(("127.0.0.1", 9001), Backend).serve_forever()
