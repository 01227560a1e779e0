"""An OpenID provider at the node's address. Its code for a login is the nonce, and its only user is `ada`."""

import base64
import json
import pathlib
import subprocess
import urllib.parse

from checks import run
from responder import HOST, Server


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Provider(Server):
    """`keys_host` is the host of its keys, which redirects to `moved_to` if that is set."""

    host = HOST

    def __init__(self, keys_host=host, moved_to=None):
        names = ("-subj", "/CN=provider", "-addext", f"subjectAltName=IP:{self.host}", "-addext", "basicConstraints=CA:FALSE")
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *names, "-keyout", "provider.key", "-out", "provider.crt")
        super().__init__(self.serve, "provider")
        self.keys_host, self.moved_to, self.url = keys_host, moved_to, f"https://{self.host}:{self.port}"
        self.tls = {"caCertificates": pathlib.Path("provider.crt").read_text()}
        self.key_file = pathlib.Path("provider.key").rename(f"provider-{self.port}.key")
        modulus = run("openssl", "rsa", "-in", self.key_file, "-noout", "-modulus").strip().partition("=")[2]
        self.keys = [{"kty": "RSA", "e": "AQAB", "n": encoded(bytes.fromhex(modulus))}]

    def serve(self, request):
        if "openid-configuration" in request.path:
            body = {"issuer": self.url, "authorization_endpoint": f"{self.url}/authorize", "token_endpoint": f"{self.url}/token"}
            body["jwks_uri"] = f"https://{self.keys_host}:{self.port}/keys"
        elif request.path == "/token":
            form = urllib.parse.parse_qs(request.rfile.read(int(request.headers["Content-Length"])).decode())
            body = {"access_token": "access", "id_token": self.token(nonce=form["code"][0], groups=["staff"])}
        elif self.moved_to:
            return 302, {"Location": f"https://{self.moved_to}:{self.port}/keys"}, ""
        else:
            body = {"keys": self.keys}
        return 200, {"Content-Type": "application/json"}, json.dumps(body)

    def token(self, **claims):
        claims = {"iss": self.url, "aud": "shop", "sub": "ada", "exp": 9_999_999_999} | claims
        signed = ".".join(encoded(json.dumps(it).encode()) for it in ({"alg": "RS256"}, claims))
        command = ["openssl", "dgst", "-sha256", "-sign", self.key_file]
        return f"{signed}.{encoded(subprocess.run(command, input=signed.encode(), capture_output=True, check=True).stdout)}"

    def jwt(self, **fields):
        """Returns a policy that requires a token of this provider."""
        return {"authentication": {"jwt": [{"issuer": self.url, "audiences": ["shop"], "tls": self.tls, **fields}]}}

    def login(self, **fields):
        """Returns a policy that requires a login at this provider."""
        return {"authentication": {"oidc": {"issuer": self.url, "clientId": "shop", "tls": self.tls, **fields}}}
