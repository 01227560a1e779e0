"""A substitute for the scheduler, the kubelet and a cloud's load balancers.

A pod is one local program, chosen by the last part of its image's name, in network and mount namespaces of its own.
A pod whose image has no program is marked Ready and never run."""

import base64
import contextlib
import datetime
import http.client
import http.server
import ipaddress
import itertools
import json
import os
import pathlib
import queue
import re
import socket
import ssl
import subprocess
import threading
import time
import urllib.parse

from .networks import NETWORKS, NODE_IP, PRIMARY, networks_of

NODE, BRIDGE, LOG_PORT = "node", "pods", 10250
# The `CMD` of each image.
DEFAULT_ARGUMENTS = {image: ["serve", "--config", "/etc/raftgate/node.toml"] for image in ("raftgate", "released")}
UNVERIFIED = ssl._create_unverified_context()  # The kubelet's probes do not verify either.

# Runs in the pod's namespaces. The mounts exist only there. Arguments: root, commands for `ip`, user, then pairs of source and target, `--`, command.
START = """set -e
root=$1 network=$2 user=$3; shift 3
echo; read _
printf '%s\\n' 'link set lo up' 'link set eth0 up' "$network" | ip -batch -
for folder in usr bin lib lib64; do [ ! -d /$folder ] || mount --mkdir --bind -o ro /$folder "$root/$folder"; done
mount --mkdir -t proc proc "$root/proc"
while [ "$1" != -- ]; do
    if [ -d "$1" ]; then mkdir -p "$root$2"; else mkdir -p "$root${2%/*}"; : >> "$root$2"; fi
    mount --bind "$1" "$root$2"; shift 2
done
shift; exec chroot --userspec="$user" "$root" "$@"
"""


def sh(*command, input=None):
    subprocess.run(command, input=input, text=True, check=True)


def now():
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def background(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


def image_name(container):
    return re.split("[:@]", container["image"].rsplit("/", 1)[-1])[0]


def url(kind, metadata):
    return f"/api/v1/namespaces/{metadata['namespace']}/{kind}/{metadata['name']}"


class Missing(Exception):
    """An object that a pod needs does not exist yet."""


class Pod:
    def __init__(self, number):
        self.number, self.addresses = number, [str(it.pods[number]) for it in NETWORKS]
        self.address, self.object, self.process, self.lines = self.addresses[0], None, None, []
        # A test sets this to keep the last result of the probe.
        self.is_frozen = False
        self.starts, self.next_start, self.reported, self.kill_at = 0, 0, None, None

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def user(self):
        spec = self.object["spec"]
        return {**spec.get("securityContext", {}), **spec["containers"][0].get("securityContext", {})}.get("runAsUser", 0)


class Kubelet:
    def __init__(self, kube, images):
        self.kube, self.images, self.pods, self.services, self.events = kube, images, {}, {}, queue.Queue()
        self.numbers, self.hosts = itertools.count(2), kube.folder / "hosts"
        # The seconds for which a pod's name keeps its former address, as in a DNS cache. `names` has each name's address and last use.
        self.name_seconds, self.names = 0, {}

    def __enter__(self):
        room = {"cpu": "64", "memory": "64Gi", "pods": "1000"}
        self.kube.call(
            "POST",
            "/api/v1/nodes",
            {
                "metadata": {"name": NODE, "labels": {"kubernetes.io/hostname": NODE, "topology.kubernetes.io/zone": "a"}},
                "status": {
                    "capacity": room,
                    "allocatable": room,
                    "conditions": [{"type": "Ready", "status": "True"}],
                    "addresses": [{"type": "InternalIP", "address": str(it.pods[1])} for it in NETWORKS],
                    "daemonEndpoints": {"kubeletEndpoint": {"Port": LOG_PORT}},
                },
            },
        )
        self.hosts.write_text("")
        background(self.serve_logs)
        for kind in ("pods", "services", "configmaps", "secrets"):
            background(self.watch, kind)
        background(self.run)
        return self

    def pod(self, namespace, name):
        return next(
            pod
            for pod in list(self.pods.values())
            if url("pods", pod.object["metadata"]) == url("pods", {"namespace": namespace, "name": name})
        )

    def __exit__(self, *_):
        self.images = {}
        for pod in self.pods.values():
            if pod.alive():
                pod.process.kill()
                pod.process.wait()

    def watch(self, kind):
        """Queues the events of a kind. Version 0 begins with all objects, and does not wait for a progress report of etcd."""
        while True:
            try:
                connection = http.client.HTTPSConnection("127.0.0.1", self.kube.port, context=self.kube.tls)
                connection.request(
                    "GET", f"/api/v1/{kind}?watch=1&resourceVersion=0", headers={"Authorization": f"Bearer {self.kube.token}"}
                )
                for line in connection.getresponse():
                    self.events.put((kind, json.loads(line)))
            except (OSError, ValueError, http.client.HTTPException):
                pass
            time.sleep(1)

    def run(self):
        while True:
            time.sleep(0.2)
            changed = self.name_seconds or not self.events.empty()
            while not self.events.empty():
                self.take(*self.events.get())
            if changed:
                self.write_hosts()
            for step, items in ((self.balance, self.services), (self.tend, self.pods)):
                for item in list(items.values()):
                    try:
                        step(item)
                    except (OSError, http.client.HTTPException, subprocess.CalledProcessError) as error:
                        print("kubelet:", repr(error), flush=True)

    def take(self, kind, event):
        if event.get("type") not in ("ADDED", "MODIFIED", "DELETED"):
            return
        item, uid = event["object"], event["object"]["metadata"]["uid"]
        if kind in ("configmaps", "secrets"):
            for pod in self.pods.values():
                is_mounted = f'"{item["metadata"]["name"]}"' in json.dumps(pod.object["spec"].get("volumes"))
                if pod.alive() and is_mounted:
                    with contextlib.suppress(Missing, OSError, http.client.HTTPException):
                        self.write_volumes(pod)
        elif event["type"] == "DELETED":
            gone = getattr(self, kind).pop(uid, None)
            if kind == "pods" and gone and gone.alive():
                gone.process.kill()
                gone.process.wait()
        elif kind == "services":
            self.services[uid] = item
        else:
            if uid not in self.pods:
                self.pods[uid] = Pod(next(self.numbers))
            self.pods[uid].object = item

    def write_hosts(self):
        """Rewrites /etc/hosts in place, with the names of Services and of a StatefulSet's pods. There is no DNS."""
        names = [
            (service["spec"]["clusterIP"], service["metadata"]["name"], service["metadata"]["namespace"])
            for service in self.services.values()
            if service["spec"].get("clusterIP", "None") != "None"
        ]
        for pod in self.pods.values():
            if {"hostname", "subdomain"} <= pod.object["spec"].keys():
                name = "{hostname}.{subdomain}".format(**pod.object["spec"]), pod.object["metadata"]["namespace"]
                address, used_at = self.names.get(name, (pod.address, 0))
                if address == pod.address or time.monotonic() >= used_at + self.name_seconds:
                    self.names[name] = pod.address, time.monotonic()
                names.append((self.names[name][0], *name))
        text = "127.0.0.1 localhost\n" + "".join(
            f"{ip} {name} {name}.{ns} {name}.{ns}.svc {name}.{ns}.svc.cluster.local\n" for ip, name, ns in names
        )
        with open(self.hosts, "r+") as file:
            file.write(text)
            file.truncate()

    def balance(self, service):
        """Gives a LoadBalancer Service an address, which kube-proxy serves. `loadBalancerIP` is granted if it is in the range for balancers."""
        spec = service["spec"]
        if spec["type"] != "LoadBalancer":
            return
        wanted = []
        for own in map(ipaddress.ip_address, spec["clusterIPs"]):
            networks = networks_of(own)
            address = ipaddress.ip_address(spec.get("loadBalancerIP") or networks.balancers[int(own) - int(networks.services[0])])
            wanted += [str(address)] if address in networks.balancers else []
        if wanted != [entry.get("ip") for entry in service["status"]["loadBalancer"].get("ingress", [])]:
            service["status"]["loadBalancer"] = {"ingress": [{"ip": ip} for ip in wanted]}
            self.kube.call("PATCH", url("services", service["metadata"]) + "/status", {"status": service["status"]})

    def tend(self, pod):
        metadata, spec = pod.object["metadata"], pod.object["spec"]
        container, path = spec["containers"][0], url("pods", metadata)
        program = self.images.get(image_name(container))
        if "deletionTimestamp" in metadata:
            if not pod.alive():
                self.kube.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}})
                return
            if pod.kill_at is None:
                pod.kill_at = time.monotonic() + metadata["deletionGracePeriodSeconds"]
                pause = container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
                threading.Timer(pause, pod.process.terminate).start()
            elif time.monotonic() > pod.kill_at:
                pod.process.kill()
        elif not spec.get("nodeName"):
            self.kube.call("POST", path + "/binding", {"metadata": {"name": metadata["name"]}, "target": {"name": NODE}})
            spec["nodeName"] = NODE
        elif spec["restartPolicy"] != "Always" and pod.process and pod.process.poll() == 0:
            return self.report(pod, "Succeeded", ready=False)
        elif program and not pod.alive() and time.monotonic() >= pod.next_start:
            pod.next_start = time.monotonic() + 2
            try:
                self.start(pod, container, program)
            except Missing:
                pass
        if (not program or pod.starts) and not pod.is_frozen:
            self.report(pod, "Running", ready=not program or pod.alive() and self.probe(pod, container))

    def report(self, pod, phase, ready):
        if pod.reported == (phase, ready, pod.starts):
            return
        metadata, container = pod.object["metadata"], pod.object["spec"]["containers"][0]
        state = {"running": {"startedAt": now()}} if phase == "Running" else {"terminated": {"exitCode": 0}}
        conditions = {"PodScheduled": True, "Initialized": True, "ContainersReady": ready, "Ready": ready}
        status, _ = self.kube.call(
            "PATCH",
            url("pods", metadata) + "/status",
            {
                "metadata": {"uid": metadata["uid"]},
                "status": {
                    "phase": phase,
                    "hostIP": NODE_IP,
                    "podIP": pod.address,
                    "podIPs": [{"ip": it} for it in pod.addresses],
                    "conditions": [{"type": name, "status": str(value), "lastTransitionTime": now()} for name, value in conditions.items()],
                    "containerStatuses": [
                        {
                            "name": container["name"],
                            "image": container["image"],
                            "imageID": "",
                            "ready": ready,
                            "started": True,
                            "restartCount": max(pod.starts - 1, 0),
                            "state": state,
                        }
                    ],
                },
            },
        )
        if status == 200:
            pod.reported = (phase, ready, pod.starts)

    def probe(self, pod, container):
        """Runs the readiness probe if it is an `httpGet`. Thresholds are ignored, and the address is always the pod's."""
        get = container.get("readinessProbe", {}).get("httpGet")
        if not get:
            return True
        port = next((port["containerPort"] for port in container.get("ports", []) if port.get("name") == get["port"]), get["port"])
        connection = (
            http.client.HTTPSConnection(pod.address, port, timeout=1, context=UNVERIFIED)
            if get["scheme"] == "HTTPS"
            else http.client.HTTPConnection(pod.address, port, timeout=1)
        )
        try:
            connection.request("GET", get["path"])
            return connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def field(self, pod, path):
        if found := re.fullmatch(r"metadata\.(labels|annotations)\['(.*)'\]", path):
            return pod.object["metadata"].get(found[1], {}).get(found[2], "")
        part, name = path.split(".")
        return {"podIP": pod.address, "hostIP": NODE_IP}[name] if part == "status" else pod.object[part][name]

    def data(self, pod, kind, name, optional=False):
        status, found = self.kube.call("GET", url(kind, {**pod.object["metadata"], "name": name}))
        if status != 200 and not optional:
            raise Missing()
        return {key: (base64.b64decode if kind == "secrets" else str.encode)(value) for key, value in found.get("data", {}).items()}

    def files(self, pod, source):
        if "projected" in source:
            return {path: data for part in source["projected"]["sources"] for path, data in self.files(pod, part).items()}
        if "downwardAPI" in source:
            return {item["path"]: self.field(pod, item["fieldRef"]["fieldPath"]).encode() for item in source["downwardAPI"]["items"]}
        if "serviceAccountToken" in source:
            account = url("serviceaccounts", {**pod.object["metadata"], "name": pod.object["spec"]["serviceAccountName"]})
            status, token = self.kube.call("POST", account + "/token", {"spec": {"expirationSeconds": 86400}})
            if status != 201:
                raise Missing()
            return {source["serviceAccountToken"]["path"]: token["status"]["token"].encode()}
        for key, kind in (("secret", "secrets"), ("configMap", "configmaps")):
            if part := source.get(key):
                data = self.data(pod, kind, part.get("secretName") or part["name"], part.get("optional"))
                return {item["path"]: data[item["key"]] for item in part["items"] if item["key"] in data} if "items" in part else data
        return {}

    def folder(self, pod):
        return self.kube.folder / "pods" / "{namespace}_{name}_{uid:.8}".format(**pod.object["metadata"])

    def write_volumes(self, pod):
        """Returns the folder of each volume."""
        metadata, spec = pod.object["metadata"], pod.object["spec"]
        folder, user, volumes = self.folder(pod), pod.user(), {}
        for volume in spec.get("volumes", []):
            claim = volume.get("persistentVolumeClaim")
            place = (
                self.kube.folder / "claims" / metadata["namespace"] / claim["claimName"] if claim else folder / "volumes" / volume["name"]
            )
            place.mkdir(parents=True, exist_ok=True)
            os.chown(place, user, user)
            for path, data in self.files(pod, volume).items():
                (place / path).parent.mkdir(parents=True, exist_ok=True)
                new = place / ".new"
                new.write_bytes(data)
                new.chmod(0o440)
                os.chown(new, 0, user)
                new.rename(place / path)
            volumes[volume["name"]] = place
        return volumes

    def start(self, pod, container, program):
        metadata, folder, user, volumes = pod.object["metadata"], self.folder(pod), pod.user(), self.write_volumes(pod)
        (folder / "root/etc").mkdir(parents=True, exist_ok=True)
        (folder / "root/etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        mounts = [program, "/program", self.hosts, "/etc/hosts", "/dev/null", "/dev/null", "/dev/urandom", "/dev/urandom"]
        for mount in sorted(container.get("volumeMounts", []), key=lambda mount: mount["mountPath"]):
            mounts += [volumes[mount["name"]] / mount.get("subPath", ""), mount["mountPath"]]
        variables = {"KUBERNETES_SERVICE_HOST": str(PRIMARY.services[1]), "KUBERNETES_SERVICE_PORT": "443", "HOSTNAME": metadata["name"]}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)

        for variable in container.get("env", []):
            source, value = variable.get("valueFrom", {}), expand(variable.get("value", ""))
            if "fieldRef" in source:
                value = self.field(pod, source["fieldRef"]["fieldPath"])
            for key, kind in (("secretKeyRef", "secrets"), ("configMapKeyRef", "configmaps")):
                if key in source:
                    value = self.data(pod, kind, source[key]["name"]).get(source[key]["key"], b"").decode()
            variables[variable["name"]] = value
        arguments = container.get("command", [])[1:] + container.get("args", []) or DEFAULT_ARGUMENTS.get(image_name(container), [])
        pod.process = process = subprocess.Popen(
            [
                "unshare",
                "--net",
                "--mount",
                "sh",
                "-c",
                START,
                "pod",
                folder / "root",
                "\n".join(it.commands_for_pod(pod.number) for it in NETWORKS),
                f"{user}:{user}",
                *mounts,
                "--",
                "/program",
                *map(expand, arguments),
            ],
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        process.stdout.readline()  # Its namespaces exist now.
        # A fixed hardware address, so that the node's neighbour cache stays right when the pod starts again.
        hardware, link = "02:01:" + pod.number.to_bytes(4, "big").hex(":"), f"v{process.pid}"
        sh(
            "ip",
            "-batch",
            "-",
            input=f"link add name {link} type veth peer name eth0 address {hardware} netns {process.pid}\nlink set {link} master {BRIDGE} up\n",
        )
        process.stdin.write(b"\n")
        process.stdin.close()
        pod.starts += 1
        background(self.keep_log, pod, process, folder / "log")
        # Ready must not come before the program runs.
        while pod.alive() and not pathlib.Path(f"/proc/{process.pid}/cmdline").read_text().startswith("/program"):
            time.sleep(0.02)

    def keep_log(self, pod, process, path):
        with open(path, "ab", buffering=0) as file:
            for line in process.stdout:
                pod.lines.append((time.time(), line))
                file.write(line)

    def serve_logs(self):
        pods = self.pods

        class Handler(http.server.BaseHTTPRequestHandler):
            def log_message(self, *_):
                pass

            def do_GET(self):
                target = urllib.parse.urlsplit(self.path)
                since = urllib.parse.parse_qs(target.query).get("sinceTime", ["1970-01-01T00:00:00Z"])[0]
                since = datetime.datetime.fromisoformat(since).timestamp()
                for pod in list(pods.values()):
                    if pod.object and target.path.startswith("/containerLogs/{namespace}/{name}/".format(**pod.object["metadata"])):
                        self.send_response(200)
                        self.end_headers()
                        return self.wfile.write(b"".join(line for at, line in pod.lines if at >= since))
                self.send_error(404)

        class Server(http.server.ThreadingHTTPServer):
            address_family = socket.AF_INET6 if ":" in NODE_IP else socket.AF_INET

        server, tls = Server((NODE_IP, LOG_PORT), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.kube.folder / "server.crt", self.kube.folder / "server.key")
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.serve_forever()
