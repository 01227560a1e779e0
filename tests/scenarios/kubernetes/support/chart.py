"""Installs the chart in the rig."""

import base64
import json

from checks import CRDS, TOP, run, within
from objects import await_condition, get, new
from rig import Cluster

CHART = TOP / "cluster/chart"


def previous_chart():
    """Extracts the chart of the previous release, and returns its folder."""
    commit = (TOP / ".ci/previous-release").read_text().strip()
    run("sh", "-c", 'git -C "$0" archive "$1:cluster" chart | tar -x', TOP, commit)
    return "chart"


def start_cluster(crds="standard", **images):
    kube = Cluster("kube", {"raftgate": "raftgate", "echo-basic": "echo-basic", **images}).__enter__()
    kube.install_crds(CRDS / crds)
    return kube


def install(kube, *values, chart=CHART):
    """Installs or upgrades the release `raftgate` in the namespace `gateway`, with two proxies."""
    flags = [f"--set={it}" for it in ("proxies.replicas=2", "voters.minReadySeconds=3", *values)]
    run("helm", "upgrade", "--install", "raftgate", chart, "-n", "gateway", "--create-namespace", "--wait", "--timeout=4m", *flags)
    await_condition(kube, "GatewayClass", "raftgate", "Accepted")


def echo(name, replicas=1, version="1"):
    """Returns a Deployment of the suite's echo server, and its Service."""
    labels = {"app": name.partition("/")[2]}
    variables = [{"name": "POD_NAME", "value": f"{labels['app']}-{version}"}]
    container = {"name": "echo", "image": "echo-basic", "env": variables, "readinessProbe": {"httpGet": {"path": "/health", "port": 3000}}}
    # The server exits on SIGTERM, so it needs the usual pause in which proxies learn that it is stopping.
    container["lifecycle"] = {"preStop": {"sleep": {"seconds": 3}}}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    deployment = new("Deployment", name, spec={"replicas": replicas, "selector": {"matchLabels": labels}, "template": template})
    return deployment, new("Service", name, spec={"selector": labels, "ports": [{"name": "http", "port": 80, "targetPort": 3000}]})


def address(kube, gateway):
    await_condition(kube, "Gateway", gateway, "Programmed")
    return get(kube, "Gateway", gateway)["status"]["addresses"][0]["value"]


def await_rollout(kube, name, replicas):
    """Waits until a Deployment has only new and ready pods."""
    namespace, _, short = name.partition("/")
    kube.kubectl("-n", namespace, "rollout", "status", "--timeout=3m", f"deployment/{short}")
    within(90, lambda: len(pods(kube, namespace, short)), replicas)


def pods(kube, namespace, prefix):
    """Returns the pods whose names start with `prefix`, including those that are stopping."""
    named = [(it, it.object["metadata"]) for it in list(kube.kubelet.pods.values()) if it.object]
    return [pod for pod, metadata in named if metadata["namespace"] == namespace and metadata["name"].startswith(prefix)]


def command_line(kube, *command, input=None):
    """Runs a command of raftgate with the chart's token."""
    token = base64.b64decode(get(kube, "Secret", "gateway/raftgate-admin")["data"]["token"]).decode()
    with open("ca.pem", "wb") as file:
        file.write(base64.b64decode(get(kube, "Secret", "gateway/raftgate-ca")["data"]["ca.pem"]))
    servers = ",".join(f"https://raftgate-{it}.raftgate-peers:9081" for it in (1, 2, 3))
    with_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', kube.kubelet.hosts]
    return run(*with_hosts, "env", f"RAFTGATE_TOKEN={token}", "raftgate", "--server", servers, "--ca", "ca.pem", *command, input=input)


def read(kube, *command):
    return json.loads(command_line(kube, *command, "-o", "json"))
