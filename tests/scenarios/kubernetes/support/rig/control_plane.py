"""A real control plane without nodes: etcd, kube-apiserver and kube-controller-manager, on three consecutive ports.

There is no scheduler and no kubelet, so pods stay Pending."""

import http.client
import json
import pathlib
import secrets
import ssl
import subprocess
import time

# The controllers for nodes are off, because they would evict the pods of a node that sends no heartbeats.
CONTROLLERS = ",".join(
    name + "-controller"
    for name in (
        "deployment",
        "replicaset",
        "statefulset",
        "disruption",
        "job",
        "cronjob",
        "endpoints",
        "endpointslice",
        "endpointslice-mirroring",
        "namespace",
        "garbage-collector",
        "serviceaccount",
        "serviceaccount-token",
        "root-ca-certificate-publisher",
        "clusterrole-aggregation",
    )
)


class ControlPlane:
    def __init__(self, folder, port=25000, controllers=True, flags=(), services="10.96.0.0/16"):
        self.folder, self.port, self.controllers, self.flags = pathlib.Path(folder).resolve(), port, controllers, list(flags)
        self.url, self.kubeconfig, self.processes = f"https://127.0.0.1:{port}", self.folder / "kubeconfig", {}
        self.idle, self.services = [], services

    def __enter__(self):
        try:
            self.credentials()
            self.start_etcd()
            self.start_api_server()
            if self.controllers:
                self.start_controllers()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for name in reversed(["etcd", "kube-apiserver", "kube-controller-manager"]):
            self.stop(name)

    def credentials(self):
        """Creates the credentials once for a folder, so that a second start finds the same cluster."""
        self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        if not self.kubeconfig.exists():
            new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "365"]
            for command in (
                new + ["-subj", "/CN=test CA", "-keyout", "ca.key", "-out", "ca.crt"],
                # rustls refuses a CA's certificate as a server's, so the server gets one of its own.
                new
                + [
                    "-subj",
                    "/CN=kube-apiserver",
                    "-keyout",
                    "server.key",
                    "-out",
                    "server.crt",
                    "-CA",
                    "ca.crt",
                    "-CAkey",
                    "ca.key",
                    "-addext",
                    "subjectAltName=IP:127.0.0.1,DNS:localhost",
                    "-addext",
                    "basicConstraints=CA:FALSE",
                ],
                ["openssl", "ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", "accounts.key"],
            ):
                subprocess.run(command, cwd=self.folder, check=True, capture_output=True)
            (self.folder / "tokens.csv").write_text(f"{secrets.token_hex(16)},admin,admin,system:masters\n")
        self.token = (self.folder / "tokens.csv").read_text().split(",")[0]
        self.tls = ssl.create_default_context(cafile=self.folder / "ca.crt")
        self.kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "test",
                    "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": str(self.folder / "ca.crt")}}],
                    "users": [{"name": "admin", "user": {"token": self.token}}],
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
                }
            )
        )

    def start_etcd(self):
        client, peer = (f"http://127.0.0.1:{self.port + n}" for n in (1, 2))
        self.start(
            "etcd",
            "--data-dir=etcd",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )

    def start_api_server(self):
        self.start(
            "kube-apiserver",
            f"--etcd-servers=http://127.0.0.1:{self.port + 1}",
            "--bind-address=127.0.0.1",
            f"--secure-port={self.port}",
            # The endpoints of the Service `kubernetes` may not be on loopback, so it has none.
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--cert-dir=.",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--client-ca-file=ca.crt",
            "--token-auth-file=tokens.csv",
            "--anonymous-auth=false",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={self.url}",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            f"--service-cluster-ip-range={self.services}",
            "--kubelet-preferred-address-types=InternalIP",
            "--profiling=false",
            *self.flags,
        )
        self.wait_for("/readyz")

    def start_controllers(self):
        self.start(
            "kube-controller-manager",
            "--kubeconfig=kubeconfig",
            "--bind-address=127.0.0.1",
            "--secure-port=0",
            "--leader-elect=false",
            f"--controllers={CONTROLLERS}",
            "--service-account-private-key-file=accounts.key",
            "--root-ca-file=ca.crt",
            "--kube-api-qps=200",
            "--kube-api-burst=400",
        )
        self.wait_for("/api/v1/namespaces/default/serviceaccounts/default")

    def start(self, name, *flags):
        with open(self.folder / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen([name, *flags], cwd=self.folder, stdout=log, stderr=log, start_new_session=True)

    def stop(self, name):
        """Kills a program, because the API server would wait a minute for open watches."""
        self.idle = []
        if process := self.processes.pop(name, None):
            process.kill()
            process.wait()

    def wait_for(self, path, seconds=120):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"{name} ended: see {self.folder / name}.log")
            try:
                if self.call("GET", path)[0] == 200:
                    return
            except (OSError, http.client.HTTPException):
                pass
            time.sleep(0.1)
        raise TimeoutError(f"{path} did not respond with 200 within {seconds} s: see the logs in {self.folder}")

    def call(self, method, path, body=None):
        """Returns the status, and the parsed body or its text. PATCH is a merge patch."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        try:
            connection, used = self.idle.pop()
            # The server closes a connection after 90 idle seconds. A closed one opens again for its next request.
            if time.monotonic() - used > 60:
                connection.close()
        except IndexError:
            connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=self.tls, timeout=30)
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read().decode()
        self.idle.append((connection, time.monotonic()))
        try:
            return response.status, json.loads(text)
        except ValueError:
            return response.status, text

    def kubectl(self, *arguments, input=None):
        done = subprocess.run(
            ["kubectl", f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self.folder / 'cache'}", *map(str, arguments)],
            input=input,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(done.stderr.strip())
        return done.stdout

    def install_crds(self, folder):
        files = sorted(file for file in pathlib.Path(folder).glob("*.yaml") if file.name != "kustomization.yaml")
        # The server applies them, because a client would copy each definition into an annotation, whose size is limited.
        self.kubectl("apply", "--server-side", *(f"--filename={file}" for file in files))
        self.kubectl("wait", "--for=condition=Established", "crd", "--all")
