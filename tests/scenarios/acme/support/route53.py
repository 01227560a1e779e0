"""A proxy in front of moto's Route 53, which adds what moto lacks.

It checks signatures with botocore, throttles every fourth request, lists one zone per page, and reports a change as pending once. Only then does
the change reach BIND.
"""

import http.client
import itertools
import re
import threading
from http.server import ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from handler import Handler, update

NUMBERS = itertools.count(1)
PENDING = {}
SIGNER = SigV4Auth(Credentials("AKID", "aws/secret+"), "route53", "us-east-1")


class Route53(Handler):
    def error(self, status, code):
        self.respond(status, f"<ErrorResponse><Error><Code>{code}</Code><Message>Refused</Message></Error></ErrorResponse>".encode())

    def is_signed(self, body):
        names, signature = re.search(r"SignedHeaders=(.*), Signature=(.*)", self.headers["Authorization"]).groups()
        request = AWSRequest(self.command, self.path, {name: self.headers[name] for name in names.split(";")}, body)
        request.context["timestamp"] = self.headers["X-Amz-Date"]
        return signature == SIGNER.signature(SIGNER.string_to_sign(request, SIGNER.canonical_request(request)), request)

    def handle_any(self):
        url, sent = urlsplit(self.path), self.body()
        if not self.is_signed(sent):
            return self.error(403, "SignatureDoesNotMatch")
        if next(NUMBERS) % 4 == 0:
            return self.error(400, "Throttling")
        if "/change/" in url.path and (changes := PENDING.pop(url.path.split("/")[-1], None)):
            threading.Timer(1, update, changes).start()
            return self.respond(200, b"<GetChangeResponse><ChangeInfo><Status>PENDING</Status></ChangeInfo></GetChangeResponse>")
        connection = http.client.HTTPConnection("127.0.0.1", 9004)
        connection.request(self.command, self.path.partition("?marker")[0], sent, dict(self.headers))
        response = connection.getresponse()
        text = response.read().decode()
        if response.status == 200 and url.path.endswith("/hostedzone"):
            zones = re.findall("<HostedZone>.*?</HostedZone>", text, re.DOTALL)
            first = int(dict(parse_qsl(url.query)).get("marker", 0))
            marker = f"<NextMarker>{first + 1}</NextMarker>" * (first + 1 < len(zones))
            text = f"<ListHostedZonesResponse><HostedZones>{''.join(zones[first : first + 1])}</HostedZones>{marker}</ListHostedZonesResponse>"
        if response.status == 200 and self.command == "POST":
            name, key = re.search("<Name>(.*?)<", sent.decode())[1], f"C{next(NUMBERS)}"
            PENDING[key] = [f"delete {name} TXT", *(f"add {name} 1 TXT {value}" for value in re.findall("<Value>(.*?)<", sent.decode()))]
            text = re.sub("<Id>.*?</Id>", f"<Id>/change/{key}</Id>", text)
        return self.respond(response.status, text.encode())

    do_GET = do_POST = handle_any


ThreadingHTTPServer(("127.0.0.1", 9003), Route53).serve_forever()
