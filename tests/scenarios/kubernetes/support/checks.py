"""Functions for all scenarios."""

import http.client
import json
import pathlib
import socket
import ssl
import statistics
import subprocess
import threading
import time

TOP = pathlib.Path(__file__).resolve().parents[4]
# The definitions of Gateway API 1.7, and those of 1.6.
CRDS, OLD_CRDS = TOP / "target/gateway-api/next", TOP / "target/gateway-api/crds"
FAILURES = (OSError, http.client.HTTPException)


def run(*command, input=None, check=True):
    """Returns the output of a command, including its errors if it fails."""
    done = subprocess.run([str(it) for it in command], input=input, capture_output=True, text=True, check=False)
    assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout if done.returncode == 0 else done.stdout + done.stderr


def within(seconds, read, expected=True, pause=0.02):
    """Waits until `read` returns `expected`, and returns the seconds that this took."""
    start = time.monotonic()
    while True:
        try:
            found = read()
        except (*FAILURES, LookupError, StopIteration, AssertionError) as error:
            found = repr(error)
        if found == expected:
            return time.monotonic() - start
        assert time.monotonic() < start + seconds, f"expected {expected!r} within {seconds} s, but found {found!r}"
        time.sleep(pause)


def result(text):
    print("result:", text, flush=True)


def percentiles(seconds):
    ordered = sorted(seconds)
    return f"median {1000 * statistics.median(ordered):.0f} ms, p99 {1000 * ordered[len(ordered) * 99 // 100]:.0f} ms"


def exchange(address, path="/", port=80, host=None, ca=None, method="GET", headers=(), body=None):
    """Sends a request on a new connection, with TLS if there is a `ca`. Returns the status, the headers and the body."""
    connection = http.client.HTTPConnection(host or address, port)
    connection.sock = socket.create_connection((address, port), timeout=10)
    try:
        if ca:
            connection.sock = ssl.create_default_context(cafile=ca).wrap_socket(connection.sock, server_hostname=host)
        connection.request(method, path, body and json.dumps(body), dict(headers))
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()
    finally:
        connection.close()


def fetch(*arguments, **options):
    """Works like `exchange`, but returns only the status and the body."""
    return exchange(*arguments, **options)[::2]


def certificate(host):
    """Creates HOST.crt and HOST.key, and returns their texts."""
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "30",
        "-subj",
        f"/CN={host}",
        "-addext",
        f"subjectAltName=DNS:{host}",
        "-addext",
        "basicConstraints=CA:FALSE",
        "-keyout",
        f"{host}.key",
        "-out",
        f"{host}.crt",
    )
    return [pathlib.Path(f"{host}.{it}").read_text() for it in ("crt", "key")]


class Traffic:
    """Repeats `request` during a `with` block, and requires that it always returns the status 200."""

    def __init__(self, request):
        self.request, self.count, self.failures, self.is_done = request, 0, [], threading.Event()
        self.thread = threading.Thread(target=self.repeat, daemon=True)

    def __enter__(self):
        self.thread.start()
        return self

    def repeat(self):
        while not self.is_done.wait(0.01):
            try:
                response = self.request(self.count)
            except FAILURES as error:
                response = (repr(error),)
            self.count += 1
            if response and response[0] != 200:
                self.failures.append((time.strftime("%T"), *response))

    def __exit__(self, kind, *_):
        self.is_done.set()
        self.thread.join()
        assert kind or self.count and not self.failures, f"{len(self.failures)} of {self.count} requests failed: {self.failures[:5]}"
