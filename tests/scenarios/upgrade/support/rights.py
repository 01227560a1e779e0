"""Prints the status of the basic admin calls, for each kind of credential.

Usage: rights.py HOST

The calls leave the resources and the members unchanged, so every run must print the same table.
"""

import http.client
import json
import ssl
import sys

KINDS = ["routes", "grpcroutes", "services", "certificates", "discoveries", "policies", "consumers"]

# The bearer token and the client certificate of each credential.
CREDENTIALS = {
    "full-token": ("full-secret", None),
    "admin-token": ("admin-secret", None),
    "endpoints-token": ("orders-secret", None),
    "client-certificate": (None, "certs/client-operator"),
    "node-certificate": (None, "certs/node1"),
    "certificate-and-endpoints-token": ("orders-secret", "certs/client-operator"),
    "certificate-and-wrong-token": ("wrong", "certs/client-operator"),
    "certificate-of-other-ca": (None, "other-certs/client-operator"),
    "wrong-token": ("wrong", None),
    "none": (None, None),
}


def calls(cluster):
    """Yields the method, path and body of each call."""
    spec = {"endpoints": [{"address": "127.0.0.1:9001"}]}
    service = {"kind": "Service", "name": "unused", "spec": spec}
    for kind in KINDS:
        yield "GET", f"/v1/{kind}?limit=1", None
        yield "GET", f"/v1/{kind}/echo", None
        yield "PUT", f"/v1/{kind}/unused?dryRun=true", spec if kind == "services" else {}
        yield "DELETE", f"/v1/{kind}/echo?dryRun=true", None
    yield "GET", "/v1/services/orders?consistency=local", None
    yield "PUT", "/v1/services/orders", {"endpoints": []}
    yield "POST", "/v1/transactions?dryRun=true", {"operations": [{"op": "put", **service}]}
    yield "GET", "/v1/config", None
    yield "PUT", "/v1/config?dryRun=true", {"items": [service]}
    yield "GET", "/v1/revisions?limit=1", None
    yield "GET", "/v1/revisions/{revision}", None
    yield "GET", "/v1/revisions/{previous}..{revision}", None
    yield "POST", "/v1/rollback?dryRun=true", {"toRevision": cluster["revision"]}
    yield "GET", "/v1/watch", None
    yield "GET", "/v1/backup", None
    yield "GET", "/v1/backup?consistency=local", None
    yield "POST", "/v1/explain", {"method": "GET", "url": "http://localhost:8081/echo"}
    # The endpoints token is valid only for `orders`.
    for name in ["orders", "billing"]:
        yield "PUT", f"/v1/services/{name}/endpoints/one", {"address": "127.0.0.1:9001"}
        yield "GET", f"/v1/services/{name}/endpoints", None
        yield "DELETE", f"/v1/services/{name}/endpoints/one", None
    yield "GET", "/v1/registries", None
    yield "GET", "/v1/table", None
    yield "GET", "/v1/table/publications", None
    yield "GET", "/v1/cluster", None
    # These three are rejected, but only after the check of the credential.
    yield "POST", "/v1/cluster/members", {"peerAddress": "no-port"}
    yield "DELETE", "/v1/cluster/members/99", None
    yield "POST", "/v1/cluster/leader", {"id": 99}
    yield "PATCH", "/v1/cluster/members/1", {"role": "voter"}
    yield "POST", "/v1/cluster/feature-level", {"level": cluster["featureLevel"]}
    for path in ["/metrics", "/livez", "/readyz", "/readyz/control"]:
        yield "GET", path, None


def connect(certificate):
    context = ssl.create_default_context(cafile="certs/ca.pem")
    if certificate:
        context.load_cert_chain(f"{certificate}.pem", f"{certificate}-key.pem")
    return http.client.HTTPSConnection(sys.argv[1], 9081, timeout=10, context=context)


def send(connection, token, method, path, body):
    """Returns the status and the body of the response."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if body is not None:
        headers["Content-Type"] = "application/json"
        body = json.dumps(body)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        # A watch never ends.
        return response.status, b"" if path == "/v1/watch" else response.read()
    except (ssl.SSLError, ConnectionError):
        # A rejected certificate appears as an alert or as a reset, depending on the timing.
        connection.close()
        return "disconnected", b""
    finally:
        # One side may have left a body unread. The next request connects again.
        if body or path == "/v1/watch":
            connection.close()


for credential, (token, certificate) in CREDENTIALS.items():
    connection = connect(certificate)
    cluster = json.loads(send(connect(None), "full-secret", "GET", "/v1/cluster", None)[1])
    for method, template, body in calls(cluster):
        path = template.format(revision=cluster["revision"], previous=cluster["revision"] - 1)
        status, _ = send(connection, token, method, path, body)
        print(credential, method, template, status)
