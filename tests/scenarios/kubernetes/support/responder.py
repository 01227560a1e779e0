"""An HTTP server at the node's address, whose responses a scenario decides."""

import http.server
import ssl
import threading

from objects import endpoints, new

HOST = "10.244.0.1"


class Server:
    """`respond` returns the status, the headers and the body for a request. `requests` has those so far.

    With `certificate`, it uses TLS with the files CERTIFICATE.crt and CERTIFICATE.key. With `client_ca`, it requires a client's certificate."""

    def __init__(self, respond=lambda _: (200, {}, ""), certificate=None, client_ca=None):
        self.respond, self.requests = respond, []
        own = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def log_message(self, *_):
                pass

            def do_GET(self):
                own.requests.append(self)
                status, headers, body = own.respond(self)
                self.send_response(status)
                for name, value in {**headers, "Content-Length": len(body), "Connection": "close"}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body.encode())

            do_POST = do_GET

        server = http.server.ThreadingHTTPServer((HOST, 0), Handler)
        self.port = server.server_port
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{certificate}.crt", f"{certificate}.key")
            if client_ca:
                context.verify_mode = ssl.CERT_REQUIRED
                context.load_verify_locations(client_ca)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def paths(self):
        return [it.path for it in self.requests]


def served_by(name, *servers):
    """Returns a Service whose endpoints are these servers, and a slice for each."""
    slices = [endpoints(name, HOST, port=it.port) for it in servers]
    for index, item in enumerate(slices):
        item["metadata"]["name"] += f"-{index}"
    return new("Service", name, spec={"clusterIP": "None", "ports": [{"name": "http", "port": 80}]}), *slices
