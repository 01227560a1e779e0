"""A mock of Cloudflare's API, written from the schema in its SDK. Its pages have one item, and the file `throttle` makes it respond with 429."""

import itertools
import json
import sys
from http.server import ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from handler import Handler, update

NUMBERS = itertools.count(1)
ZONES = [
    {"id": "moved", "name": "shop.example.test", "status": "pending"},
    {"id": "example", "name": "example.test", "status": "active"},
]
RECORDS = {}


class Cloudflare(Handler):
    def result(self, result, **more):
        self.respond(200, json.dumps({"success": True, "errors": [], "result": result, **more}).encode())

    def error(self, status, code, message, headers=()):
        self.respond(status, json.dumps({"success": False, "errors": [{"code": code, "message": message}], "result": None}).encode(), headers)

    def page(self, items, query):
        page = int(query.pop("page", 1))
        query.pop("per_page", None)
        items = [item for item in items if all(item[name.removesuffix(".exact")] == value for name, value in query.items())]
        self.result(items[page - 1 : page], result_info={"page": page, "per_page": 1, "total_pages": len(items)})

    def handle_any(self):
        url, body = urlsplit(self.path), self.body()
        print(self.command, self.path, file=sys.stderr, flush=True)
        if Path("throttle").exists():
            return self.error(429, 971, "Please wait", [("Retry-After", Path("throttle").read_text().strip())])
        if self.headers["Authorization"] != "Bearer cf-token":
            return self.error(403, 10000, "Authentication error")
        match self.command, url.path.removeprefix("/client/v4/").split("/"):
            case "GET", ["zones"]:
                self.page(ZONES, dict(parse_qsl(url.query)))
            case "GET", ["zones", "example", "dns_records"]:
                self.page(list(RECORDS.values()), dict(parse_qsl(url.query)))
            case "POST", ["zones", "example", "dns_records"]:
                self.create({**json.loads(body), "id": f"r{next(NUMBERS)}"})
            case "DELETE", ["zones", "example", "dns_records", key] if key in RECORDS:
                update("delete {name} TXT {content}".format(**RECORDS.pop(key)))
                self.result({"id": key})
            case _:
                self.error(404, 7003, "No such object")

    def create(self, record):
        if record["ttl"] != 1 and record["ttl"] < 60:
            return self.error(400, 9021, "Invalid TTL")
        if any((other["name"], other["content"]) == (record["name"], record["content"]) for other in RECORDS.values()):
            return self.error(400, 81058, "The record exists")
        RECORDS[record["id"]] = record
        update("add {name} 1 TXT {content}".format(**record))
        return self.result(record)

    do_GET = do_POST = do_DELETE = handle_any


ThreadingHTTPServer(("127.0.0.1", 9002), Cloudflare).serve_forever()
