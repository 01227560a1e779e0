"""Three nodes outside Kubernetes, at 127.0.1.N. Their backend is an nginx at all of 10.1.0.0/16, which responds with its address."""

import json
import os
import pathlib
import shutil
import subprocess

from checks import CRDS, TOP, fetch, run, within
from objects import await_condition, gateway, new, put
from rig import ControlPlane

NUMBERS = (1, 2, 3)
NGINX = """daemon off; master_process off; pid nginx.pid; error_log stderr; events { worker_connections 16384; }
http { access_log off; server { listen 9001; return 200 "$server_addr$http_x_token"; } }"""


def start_control_plane(folder="kube", port=6443, crds="standard", flags=()):
    run("ip", "link", "set", "lo", "up")
    kube = ControlPlane(folder, port, controllers=False, flags=flags).__enter__()
    if crds:
        kube.install_crds(CRDS / crds)
    return kube


def start_backend():
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", "10.1.0.1/16", "dev", "lo")
    pathlib.Path("nginx.conf").write_text(NGINX)
    subprocess.Popen(["nginx", "-p", os.getcwd(), "-c", "nginx.conf", "-e", "stderr"])


class Nodes:
    """The nodes' files name the API server of `kubeconfig` as `k8s`."""

    def __init__(self, kubeconfig, admin_keys=""):
        self.processes = {}
        self.keys = {
            "ALLOWED_PORTS": '80, 443, "8000-8999"',
            "ADMIN_KEYS": admin_keys,
            "LISTENER_KEYS": f"[kubernetes.k8s]\nkubeconfig = '{kubeconfig}'",
        }
        os.environ["RAFTGATE_SERVER"] = ",".join(f"127.0.1.{it}:9081" for it in NUMBERS)
        for number in NUMBERS:
            self.start(number)
        for number in NUMBERS:
            within(30, lambda number=number: fetch(f"127.0.1.{number}", "/readyz/control", 9081)[0], 200)
            within(30, pathlib.Path(f"data{number}/cluster-keys.json").exists)

    def start(self, number, **keys):
        run(
            "env",
            *(f"{key}={value}" for key, value in {**self.keys, **keys}.items()),
            "bash",
            "-c",
            f". {TOP}/tests/cluster.sh; write_node {number}",
        )
        with open(f"node{number}.log", "ab") as log:
            self.processes[number] = subprocess.Popen(["raftgate", "serve", "--config", f"node{number}.toml"], stderr=log)

    def kill(self, number):
        process = self.processes.pop(number)
        process.kill()
        process.wait()

    def remove(self):
        for number in NUMBERS:
            self.kill(number)
            shutil.rmtree(f"data{number}")

    def control(self, kube, *listeners, **spec):
        """Starts the controller, and creates the Gateway default/edge."""
        apply("Discovery", "k8s", {"type": "Kubernetes", "connection": "k8s", "gateway": {"addresses": ["127.0.1.1"]}, **spec})
        put(
            kube,
            new("GatewayClass", "raftgate", spec={"controllerName": "raftgate.internal/raftgate"}),
            gateway("default/edge", *listeners),
        )
        await_condition(kube, "Gateway", "default/edge", "Programmed")

    def responses(self, path="/", **options):
        """Returns the distinct responses of the running nodes."""
        return {fetch(f"127.0.1.{number}", path, **options) for number in list(self.processes)}

    def statuses(self, path="/", **options):
        return {status for status, _ in self.responses(path, **options)}

    def megabytes(self, number):
        fields = dict(line.split(":") for line in pathlib.Path(f"/proc/{self.processes[number].pid}/status").read_text().splitlines())
        return int(fields["VmRSS"].split()[0]) * 1024 // 10**6


def apply(kind, name, spec, *flags, check=True):
    """Returns the output of `raftgate apply`, with its warnings and errors."""
    document = json.dumps({"kind": kind, "name": name, "spec": spec})
    return run("sh", "-c", 'raftgate apply --wait -f - "$@" 2>&1', "sh", *flags, input=document, check=check)


def read(*command):
    return json.loads(run("raftgate", *command, "-o", "json"))


def leader():
    return read("cluster", "status")["leader"]


def revision():
    return read("history")["items"][0]["revision"]
