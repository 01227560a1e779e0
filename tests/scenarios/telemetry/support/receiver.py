"""Receives OTLP over HTTP with OpenTelemetry's own messages, and appends each span of a client or server to spans.json."""

import http.server
import json

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
)


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        with open("spans.json", "a") as file:
            for group in request.resource_spans:
                names = [pair.value.string_value for pair in group.resource.attributes if pair.key == "service.name"]
                for span in (span for scope in group.scope_spans for span in scope.spans):
                    if span.kind == span.SPAN_KIND_INTERNAL:
                        continue
                    ids = {"trace": span.trace_id.hex(), "id": span.span_id.hex(), "parent": span.parent_span_id.hex()}
                    print(json.dumps({"service": names[0], "start": span.start_time_unix_nano / 1e9, **ids}), file=file)
        self.send_response(200)
        self.end_headers()


http.server.HTTPServer(("127.0.0.1", 4318), Receiver).serve_forever()
