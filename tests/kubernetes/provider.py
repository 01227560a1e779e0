"""The metadata of an OpenID provider, at the node's address. tests/processes has the complete logins."""

import base64
import http.server
import json
import pathlib
import ssl
import threading

from checks import run


class Provider:
    """`keys_host` is the host of its keys. `paths` has the paths of the requests so far."""

    host = "10.244.0.1"

    def __init__(self, keys_host=host):
        names = ("-subj", "/CN=provider", "-addext", f"subjectAltName=IP:{self.host}", "-addext", "basicConstraints=CA:FALSE")
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *names, "-keyout", "provider.key", "-out", "provider.crt")
        self.tls, self.paths = {"caCertificates": pathlib.Path("provider.crt").read_text()}, []
        modulus = run("openssl", "rsa", "-in", "provider.key", "-noout", "-modulus").strip().partition("=")[2]
        self.keys = [{"kty": "RSA", "e": "AQAB", "n": base64.urlsafe_b64encode(bytes.fromhex(modulus)).decode().rstrip("=")}]
        provider = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def log_message(self, *_):
                provider.paths.append(self.path)

            def do_GET(self):
                body = json.dumps(metadata if "openid-configuration" in self.path else {"keys": provider.keys}).encode()
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        server = http.server.ThreadingHTTPServer((self.host, 0), Handler)
        self.url = f"https://{self.host}:{server.server_port}"
        metadata = {"issuer": self.url, "authorization_endpoint": f"{self.url}/authorize", "token_endpoint": f"{self.url}/token"}
        metadata["jwks_uri"] = f"https://{keys_host}:{server.server_port}/keys"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("provider.crt", "provider.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
