"""Runs the commands of docs/guides/ingress.md, next to the IngressClass of an ingress-nginx that has written its own address."""

import pathlib
import re
import time

from chart import echo
from checks import TOP, certificate, run, within
from objects import get, ingress, new, path, put, secret
from rig import Cluster

kube = Cluster("kube", {"raftgate": "raftgate", "echo-basic": "echo-basic"}).__enter__()
put(kube, new("Namespace", "ingress-nginx"), new("ConfigMap", "ingress-nginx/ingress-nginx-controller", data={"use-gzip": "true"}))
put(
    kube, new("IngressClass", "nginx", spec={"controller": "k8s.io/ingress-nginx"}), secret("default/shop", certificate("shop.example.com"))
)
shop = put(kube, *echo("default/shop"), ingress("shop", "shop.example.com", {"/": "shop"}, {"custom-http-errors": "404"}, tls="shop"))
theirs = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
assert kube.call("PATCH", path(shop) + "/status", {"status": theirs})[0] == 200
pathlib.Path("cluster").symlink_to(TOP / "cluster")
check, install, compare, move, back = re.findall(r"^```sh\n(.*?)^```", (TOP / "docs/guides/ingress.md").read_text(), re.MULTILINE | re.DOTALL)


def follow(commands):
    return run("env", "IMAGE=raftgate", "CURL_CA_BUNDLE=shop.example.com.crt", "bash", "-euo", "pipefail", "-c", commands)


def status():
    return get(kube, "Ingress", "default/shop")["status"]


assert "0 unchanged, 2 different, 0 refused" in follow(check)
follow(install)
within(30, lambda: all(it in follow(compare) for it in ('"pod": "shop-1"', "custom-http-errors")), pause=1)
assert status() == theirs
follow(move)
ours = get(kube, "Service", "gateway/raftgate-ingress")["status"]["loadBalancer"]["ingress"][0]["ip"]
within(30, status, {"loadBalancer": {"ingress": [{"ip": ours}]}})
follow(back)


def stays_theirs():
    kube.call("PATCH", path(shop) + "/status", {"status": theirs})
    time.sleep(2)
    return status() == theirs


within(30, stays_theirs)
