"""Pebble, the ACME server for tests, with a DNS server."""

import json
import pathlib
import subprocess

from checks import certificate, fetch, within


def start(address):
    """Starts both, with `address` for all hosts in .test. Writes root.pem, and returns the certificate of Pebble's API."""
    ca = certificate("localhost")[0]
    settings = {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80, "tlsPort": 443}
    pathlib.Path("pebble.json").write_text(json.dumps({"pebble": {**settings, "certificate": "localhost.crt", "privateKey": "localhost.key"}}))
    local = ["--no-resolv", "--listen-address=127.0.0.1", "--bind-interfaces", "--local=/test/"]
    subprocess.Popen(["dnsmasq", "--no-daemon", "--conf-file=/dev/null", *local, f"--address=/test/{address}"])
    variables = ["PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=0"]
    subprocess.Popen(["env", *variables, "pebble", "-config", "pebble.json", "-dnsserver", "127.0.0.1:53"], stdout=subprocess.DEVNULL)
    within(30, lambda: pathlib.Path("root.pem").write_text(fetch("127.0.0.1", "/roots/0", 15000, "localhost", "localhost.crt")[1]) > 0)
    return ca
