"""The chart with policies, the namespaces `a` and `b` with an echo server each, and the Gateway default/edge."""

from chart import address, echo, install, pods, start_cluster
from checks import Traffic, fetch, within
from objects import await_condition, gateway, get, named_policy, new, put, route, rule

BY_KEY = {"authentication": {"apiKey": {}}}


def from_secret(name, key):
    return {"secretKeyRef": {"name": name, "key": key}}


def naming(policies):
    """Returns the metadata of an object that names its policies."""
    return {"annotations": {"raftgate.internal/policies": policies}}


class Installation:
    """`uses` has the grants of each namespace. `edge` is the address of the Gateway, where /open has no policy."""

    def __init__(self, *values, **uses):
        self.kube = kube = start_cluster("experimental")
        put(kube, new("Namespace", "a"), new("Namespace", "b"))
        for index, (namespace, use) in enumerate(uses.items()):
            values += (f"policies.grants[{index}].namespaces={{{namespace}}}", f"policies.grants[{index}].use={{{use}}}")
        install(kube, "policies.enabled=true", *values)
        put(kube, *echo("a/web"), *echo("b/web"), gateway("default/edge"), route("a/open", rule("/open", "web")))
        self.edge = address(kube, "default/edge")
        self.port = get(kube, "Service", "default/edge-raftgate")["spec"]["ports"][0]["targetPort"]
        within(30, lambda: self.statuses("/open"), {200})

    def proxies(self):
        return pods(self.kube, "gateway", "raftgate-proxies")

    def statuses(self, path, key=None, token=None, **options):
        """Returns the distinct statuses from all proxies."""
        headers = ({"X-Api-Key": key} if key else {}) | ({"Authorization": f"Bearer {token}"} if token else {})
        return {fetch(it.address, path, self.port, headers=headers, **options)[0] for it in self.proxies()}

    def traffic(self):
        """Returns constant requests for /open to each proxy. They bypass kube-proxy."""
        return Traffic(lambda _: (max(self.statuses("/open")),))

    def ready(self, kind, name, spec, status="True", reason=None):
        """Writes an object, waits for its condition, and returns the message."""
        put(self.kube, new(kind, name, spec=spec))
        await_condition(self.kube, kind, name, "Ready", status, reason)
        return get(self.kube, kind, name)["status"]["conditions"][0]["message"]

    def guarded(self, name, *policies, service="web", **spec):
        """Serves /NAMESPACE/NAME with these policies."""
        put(self.kube, route(name, rule(f"/{name}", service, *map(named_policy, policies)), **spec))
        await_condition(self.kube, "HTTPRoute", name, "Accepted")
