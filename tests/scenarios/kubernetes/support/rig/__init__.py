"""A Kubernetes cluster of one node without containers. It needs root, and network and mount namespaces of its own."""

import os
import pathlib
import shutil
import subprocess

from .control_plane import ControlPlane
from .kubelet import BRIDGE, NODE, Kubelet, sh
from .networks import NETWORKS, NODE_IP, PRIMARY


class Cluster(ControlPlane):
    """The control plane, kube-proxy and the kubelet. `images` names the program of each image."""

    def __init__(self, folder, images):
        flags = ["--bind-address=::", f"--advertise-address={NODE_IP}", "--endpoint-reconciler-type=lease"]
        super().__init__(folder, 6443, flags=flags, services=",".join(str(it.services) for it in NETWORKS))
        self.kubelet = Kubelet(self, {image: pathlib.Path(shutil.which(program)).resolve() for image, program in images.items()})

    def __enter__(self):
        commands = ["link set lo up", f"link add name {BRIDGE} address 02:00:00:00:00:01 type bridge", f"link set {BRIDGE} up"]
        sh("ip", "-batch", "-", input="\n".join([*commands, *(it.commands_for_node(BRIDGE) for it in NETWORKS), ""]))
        for networks in NETWORKS:
            sh("nft", "-f", "-", input=networks.rules_for_node())
        for setting in ("ipv4/ip_forward", "ipv6/conf/all/forwarding"):
            pathlib.Path("/proc/sys/net", setting).write_text("1")
        for device in ("all", BRIDGE):
            pathlib.Path(f"/proc/sys/net/ipv4/conf/{device}/send_redirects").write_text("0")
        super().__enter__()
        os.environ.update(
            KUBECONFIG=str(self.kubeconfig), KUBECACHEDIR=str(self.folder / "cache"), HELM_CACHE_HOME=str(self.folder / "helm")
        )
        self.kubelet.__enter__()
        # The zeros leave the kernel's conntrack settings alone, because all namespaces share some of them.
        self.start(
            "kube-proxy",
            "--kubeconfig=kubeconfig",
            "--proxy-mode=nftables",
            f"--hostname-override={NODE}",
            f"--cluster-cidr={','.join(str(it.pods) for it in NETWORKS)}",
            "--conntrack-max-per-core=0",
            "--conntrack-min=0",
            "--conntrack-tcp-timeout-established=0",
            "--conntrack-tcp-timeout-close-wait=0",
            "--oom-score-adj=0",
        )
        return self

    def __exit__(self, *_):
        self.kubelet.__exit__()
        self.stop("kube-proxy")
        super().__exit__()

    def credentials(self):
        """Also names the addresses at which pods reach the API server."""
        super().credentials()
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
                "-days",
                "365",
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
                f"subjectAltName=IP:127.0.0.1,IP:{NODE_IP},IP:{PRIMARY.services[1]},DNS:kubernetes.default.svc",
                "-addext",
                "basicConstraints=CA:FALSE",
            ],
            cwd=self.folder,
            check=True,
            capture_output=True,
        )
