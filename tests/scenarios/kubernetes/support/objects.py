"""Builds, writes and reads Kubernetes objects."""

from checks import within

GATEWAY_API = "gateway.networking.k8s.io"
VERSIONS = {
    "Namespace": "v1",
    "Service": "v1",
    "Secret": "v1",
    "ConfigMap": "v1",
    "PersistentVolumeClaim": "v1",
    **dict.fromkeys(("Issuer", "Certificate"), "cert-manager.io/v1"),
    "EndpointSlice": "discovery.k8s.io/v1",
    "Ingress": "networking.k8s.io/v1",
    "IngressClass": "networking.k8s.io/v1",
    "Deployment": "apps/v1",
    **dict.fromkeys(("RequestPolicy", "BackendPolicy", "Consumer"), "raftgate.internal/v1"),
}


def new(kind, name, **fields):
    """Returns an object. Its name is NAMESPACE/NAME, or NAME if the kind has no namespaces."""
    namespace, _, name = name.rpartition("/")
    metadata = {"name": name, **({"namespace": namespace} if namespace else {}), **fields.pop("metadata", {})}
    return {"apiVersion": VERSIONS.get(kind, f"{GATEWAY_API}/v1"), "kind": kind, "metadata": metadata, **fields}


def path(item):
    version, metadata = item["apiVersion"], item["metadata"]
    plural = (
        item["kind"]
        .lower()
        .replace("class", "classe")
        .replace("ingress", "ingresse")
        .replace("ingresseclass", "ingressclass")
        .replace("policy", "policie")
        + "s"
    )
    place = f"namespaces/{metadata['namespace']}/" if "namespace" in metadata else ""
    return f"/{'apis' if '/' in version else 'api'}/{version}/{place}{plural}/{metadata['name']}"


def put(kube, *items):
    """Creates the objects, or merges them into the existing ones. Returns the last as it is stored."""
    for item in items:
        status, stored = kube.call("POST", path(item).rpartition("/")[0], item)
        if status == 409:
            status, stored = kube.call("PATCH", path(item), item)
        assert status in (200, 201), stored
    return stored


def get(kube, kind, name):
    return kube.call("GET", path(new(kind, name)))[1]


def delete(kube, kind, name):
    status, body = kube.call("DELETE", path(new(kind, name)))
    assert status == 200, body


def endpoints(name, *addresses, port=9001, conditions=None):
    """Returns the slice of a Service."""
    listed = [{"addresses": [it], "conditions": conditions or {"ready": True}} for it in addresses]
    labels = {"kubernetes.io/service-name": name.partition("/")[2]}
    return new(
        "EndpointSlice", name, metadata={"labels": labels}, addressType="IPv4", endpoints=listed, ports=[{"name": "http", "port": port}]
    )


def backend(name, *addresses, port=9001):
    """Returns a Service without pods, and its slice."""
    return new("Service", name, spec={"clusterIP": "None", "ports": [{"name": "http", "port": 80}]}), endpoints(name, *addresses, port=port)


def secret(name, texts):
    return new("Secret", name, type="kubernetes.io/tls", stringData=dict(zip(("tls.crt", "tls.key"), texts)))


def labelled_secret(name, **entries):
    return new("Secret", name, metadata={"labels": {"raftgate.internal/secret": "true"}}, stringData=entries)


def named_policy(name, kind="RequestPolicy"):
    """Returns the filter that names a policy."""
    return {"type": "ExtensionRef", "extensionRef": {"group": "raftgate.internal", "kind": kind, "name": name}}


def listener(name="http", port=80, secret=None, **fields):
    tls = {"protocol": "HTTPS", "tls": {"certificateRefs": [{"name": secret}]}} if secret else {"protocol": "HTTP"}
    return {"name": name, "port": port, "allowedRoutes": {"namespaces": {"from": "All"}}, **tls, **fields}


def gateway(name, *listeners, of_class="raftgate"):
    return new("Gateway", name, spec={"gatewayClassName": of_class, "listeners": listeners or [listener()]})


def reference(name, **fields):
    namespace, _, name = name.rpartition("/")
    return {"name": name, **({"namespace": namespace} if namespace else {}), **fields}


def rule(prefix, service, *filters, kind="PathPrefix"):
    return {"matches": [{"path": {"type": kind, "value": prefix}}], "backendRefs": [reference(service, port=80)], "filters": filters}


def route(name, *rules, parent="default/edge", **spec):
    return new("HTTPRoute", name, spec={"parentRefs": [reference(parent)], "rules": rules, **spec})


def ingress(name, host, paths, annotations=(), of_class="nginx", tls=None, **spec):
    """Returns an Ingress in `default`. `paths` has the Service of each path, before which `=` means Exact, and `~` ImplementationSpecific."""
    kinds = {"=": "Exact", "~": "ImplementationSpecific", "/": "Prefix"}
    listed = [
        {"path": path.lstrip("=~"), "pathType": kinds[path[0]], "backend": {"service": {"name": service, "port": {"number": 80}}}}
        for path, service in paths.items()
    ]
    spec |= {
        "ingressClassName": of_class,
        "rules": [{"host": host, "http": {"paths": listed}}],
        "tls": tls and [{"hosts": [host], "secretName": tls}],
    }
    annotations = {f"nginx.ingress.kubernetes.io/{key}": value for key, value in dict(annotations).items()}
    return new("Ingress", f"default/{name}", metadata={"annotations": annotations}, spec=spec)


def condition(item, name):
    """Returns the status and the reason of a condition for the current generation. For a route, it is that of the first parent."""
    status = item["status"]["parents"][0] if "parents" in item["status"] else item["status"]
    found = next(it for it in status["conditions"] if it["type"] == name and it.get("observedGeneration") == item["metadata"]["generation"])
    return found["status"], found["reason"]


def await_condition(kube, kind, name, wanted, status="True", reason=None, seconds=30):
    return within(seconds, lambda: condition(get(kube, kind, name), wanted), (status, reason or wanted))
