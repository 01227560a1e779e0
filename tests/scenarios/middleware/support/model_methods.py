"""Calls every method of three SDKs through a token quota, and checks each cost. Usage: model_methods.py KEY

The arguments are made up from each method's signature. The mock accepts any call, and follows the SDKs' types only for the calls at the end."""

import base64
import contextlib
import http.server
import inspect
import io
import json
import os
import re
import sys
import threading
import time
import urllib.request
import warnings

import anthropic
import openai
from google import genai

GATEWAY, HEADERS = "http://127.0.1.1:8081", {"X-Key": sys.argv[1]}
FILE = b"{" + os.urandom(1_000_000)
PHOTO = base64.b64encode(os.urandom(3_000_000)).decode()
received, reply = [], {}
warnings.simplefilter("ignore")


class Mock(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while self.headers["Transfer-Encoding"] and (chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)) != b"\r\n":
            body += chunk[:-2]
        received.append((self.command, self.path.partition("?")[0], body))
        headers = {"Content-Type": reply["type"], "Content-Length": len(reply["body"]), "X-Goog-Upload-Status": "final"}
        # Gemini's SDK sends no credentials to this URL.
        headers["X-Goog-Upload-URL"] = f"{GATEWAY}/upload/v1beta/files?key={sys.argv[1]}"
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self.wfile.write(f"HTTP/1.1 200 OK\r\n{lines}\r\n".encode() + reply["body"])

    do_POST = do_PUT = do_PATCH = do_DELETE = do_GET


def respond(*events, is_stream=False):
    text = "".join(f"data: {json.dumps(event)}\n\n" for event in events) if is_stream else json.dumps(events[0])
    reply.update(type="text/event-stream" if is_stream else "application/json", body=text.encode())


def used():
    """Returns the tokens so far, once no request is open."""
    end = time.monotonic() + 10
    while time.monotonic() < end:
        text = urllib.request.urlopen("http://127.0.1.1:9081/metrics").read().decode()
        if "\nraftgate_requests_active 0\n" in text:
            return sum(map(int, re.findall(r"^raftgate_quota_used_total\S* (\d+)", text, re.MULTILINE)))
    raise TimeoutError("a request stays open")


def cost(call):
    """Returns the cost of a call, whose stream or content is read to its end."""
    before = used()
    received.clear()
    with contextlib.ExitStack() as stack:
        result = call()
        if type(result).__name__.endswith("Manager"):
            result = stack.enter_context(result)
        if inspect.isgenerator(result) or type(result).__name__.endswith("Stream"):
            list(result)
    return used() - before


def methods(resource, name):
    """Returns the public methods of a client's resources."""
    for key in dir(type(resource)) + list(vars(resource)):
        if re.match(r"_|with_|aio$|sdk_|parent_ref|do_request|copy$|close$|connect|live$|wait_|poll$|.*_and_poll$", key):
            continue
        with contextlib.suppress(ValueError, AttributeError):
            member = getattr(resource, key)
            if inspect.ismethod(member) and "." in name:
                yield f"{name}.{key}", member
            elif re.match(r"(openai|anthropic)\.resources|google\.genai\.(?!_api_client|types)", type(member).__module__):
                yield from methods(member, f"{name}.{key}")


def argument(name, annotation):
    if re.search(r"FileTypes|IOBase|IO\[|Path|BinaryTypes", annotation) and "Skill" not in annotation:
        return [io.BytesIO(FILE)] if name == "files" else io.BytesIO(FILE)
    if name in ("contents", "input", "prompt"):
        return "hello"
    return 1 if re.fullmatch(r"int|<class 'int'>", annotation) else [] if re.match(r"Iterable|List|Sequence|list", annotation) else "x"


# The arguments that a signature does not show.
SPECIAL = {
    "openai.responses.stream": {"model": "x", "input": "hello"},
    "openai.videos.edit": {"video": FILE},
    "openai.videos.extend": {"video": FILE},
    "openai.audio.voices.create": {"audio_sample": FILE, "consent": "x", "name": "x"},
    "openai.uploads.upload_file_chunked": {"file": FILE, "filename": "x", "bytes": len(FILE)},
    "gemini.files.upload": {"config": {"mime_type": "application/json"}},
    "gemini.file_search_stores.upload_to_file_search_store": {"file_search_store_name": "fileSearchStores/x", "config": {"mime_type": "text/plain"}},
    "gemini.environments.files.upload": {"environment_id": "x", "path": "a.json"},
    "gemini.environments.files.download": {"environment_id": "x"},
    "gemini.file_search_stores.download_media": {"media_id": "fileSearchStores/x/media/y"},
    "gemini.decisions.create": {"questions": {}},
    "vertex.models.edit_image": {"reference_images": []},
    "vertex.models.upscale_image": {"image": {"image_bytes": FILE}},
    "vertex.models.recontext_image": {"source": {"prompt": "hello"}},
    "vertex.models.segment_image": {"source": {"image": {"image_bytes": FILE}}},
    "vertex.models.generate_videos": {"source": {"prompt": "hello"}},
    "gemini.interactions.create": {"model": "x", "input": "hello"},
    "gemini.batches.create": {"src": "files/x"},
    "gemini.batches.create_embeddings": {"src": {"file_name": "files/x"}},
    "gemini.batches.get": {"name": "batches/x"},
    "gemini.batches.cancel": {"name": "batches/x"},
    "gemini.batches.delete": {"name": "batches/x"},
    "gemini.operations.get": {"operation": genai.types.GenerateVideosOperation(name="operations/x")},
}


def try_method(name, method):
    """Calls a method. The SDK may reject the mock's response."""
    parameters = inspect.signature(method).parameters.values()
    required = [it for it in parameters if it.default is it.empty and it.kind not in (it.VAR_KEYWORD, it.VAR_POSITIONAL)]
    arguments = {it.name: argument(it.name, str(it.annotation)) for it in required} | SPECIAL.get(name, {})
    before = used()
    with contextlib.suppress(Exception):
        try:
            cost(lambda: method(**arguments))
        except TypeError as error:
            # Gemini wraps its newer methods, so only the error names their arguments.
            arguments = {key: argument(key, "") for key in re.findall(r"'(\w+)'", str(error))} | arguments
            if not received:
                cost(lambda: method(**arguments))
    return used() - before


threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 9001), Mock).serve_forever, daemon=True).start()
options = {"api_key": "none", "default_headers": HEADERS, "max_retries": 0, "timeout": 10}
gemini = genai.Client(api_key="none", http_options={"base_url": GATEWAY, "headers": HEADERS})
clients = {"openai": openai.OpenAI(base_url=f"{GATEWAY}/v1", admin_api_key="none", **options), "anthropic": anthropic.Anthropic(base_url=GATEWAY, **options), "gemini": gemini}
found = {sdk: dict(methods(client, sdk)) for sdk, client in clients.items()}
# Only this mode generates images and videos.
vertex = genai.Client(vertexai=True, api_key="none", http_options={"base_url": GATEWAY, "headers": HEADERS})
found["gemini"] |= methods(vertex.models, "vertex.models")
for sdk, all_methods in found.items():
    counts, unsent = {"read": 0, "upload": 0, "other": 0}, []
    for name, method in all_methods.items():
        respond({"id": "x"})
        without_usage = try_method(name, method)
        calls = list(received)
        respond({"id": "x", "usage": {"total_tokens": 18}})
        with_usage = try_method(name, method)
        if not calls:
            unsent.append(name.removeprefix(f"{sdk}."))
            continue
        kind = "read" if {it[0] for it in calls} == {"GET"} else "upload" if any(FILE in it[2] for it in calls) else "other"
        counts[kind] += 1
        paid = sum(it[0] != "GET" for it in calls)
        assert without_usage <= paid * (1000 if kind == "upload" else 1100), (name, without_usage)
        # A free call costs nothing in both cases, and any other costs its usage.
        assert with_usage == 0 == without_usage or with_usage in range(18, 18 * paid + 1, 18), (name, without_usage, with_usage)
        is_generating = re.search(r"(completions|responses|\.messages|interactions|embeddings)\.(create|parse)$|generate|\.edit$", name)
        assert with_usage or not is_generating, name
    assert counts["read"] > 20 and counts["upload"] > 1 and len(unsent) < sum(counts.values()) / 2, (counts, unsent)
    print(f"result: {sdk}: {counts}; without a request: {' '.join(unsent)}")


def interaction_events(tokens):
    usage = {"total_input_tokens": 1000, "total_output_tokens": 10, "total_thought_tokens": tokens - 1010, "total_tokens": tokens}
    interaction = {"id": "i", "status": "completed", "usage": usage}
    return interaction, [
        {"event_type": "interaction.created", "interaction": {"id": "i", "status": "in_progress"}},
        {"event_type": "step.start", "index": 0, "step": {"type": "function_call", "id": "c", "name": "f", "arguments": {"usage": {"total_tokens": 10**9}}}},
        {"event_type": "step.delta", "index": 0, "delta": {"type": "text", "text": "word" * 10}},
        {"event_type": "interaction.completed", "interaction": interaction},
    ]


def ask(*content):
    return gemini.interactions.create(model="x", input=[{"type": "text", "text": "hello"}, *content], stream=True)


photo = {"type": "image", "data": PHOTO, "mime_type": "image/png"}
stored, events = interaction_events(41_000)
respond(*events, is_stream=True)
assert cost(ask) == 41_000
assert cost(lambda: gemini.interactions.get("i", stream=True)) == 0
respond(stored)
assert cost(lambda: gemini.interactions.get("i")) == 0 == cost(lambda: gemini.interactions.cancel("i"))
respond(*interaction_events(1100)[1], is_stream=True)
assert cost(lambda: ask(photo)) == 1100
respond(*events[:-1], is_stream=True)
assert 1010 < cost(lambda: ask(photo)) < 1100
assert cost(lambda: ask({"type": "text", "text": PHOTO})) > 1_000_000
candidate = {"content": {"role": "model", "parts": [{"text": "hi"}]}, "finishReason": "STOP"}
respond({"candidates": [candidate], "usageMetadata": {"promptTokenCount": 5, "totalTokenCount": 70}}, is_stream=True)
assert cost(lambda: gemini.models.generate_content_stream(model="x", contents="hello")) == 70
reply.update(type="audio/mpeg", body=b"ID3" + os.urandom(5_000_000))
for _ in range(5):
    assert 1000 < cost(lambda: clients["openai"].audio.speech.create(model="x", input="hello", voice="alloy")) < 1100
respond({"choices": [], "usage": {"total_tokens": 18}}, is_stream=True)
assert cost(lambda: clients["openai"].chat.completions.create(model="x", messages=[], stream=True, stream_options=None)) == 18
assert received[0][2].count(b"stream_options") == 1 and json.loads(received[0][2])["stream_options"] == {"include_usage": True}
print("result: Gemini's interactions cost what they state, and their reads nothing")
