"""Runs the official suite against the chart, which has only its own rights. $REPORT names a file for the report, and $TESTS selects tests."""

import os
import pathlib
import re
import shutil

from chart import install, start_cluster
from checks import result, run

kube = start_cluster("experimental")
install(kube)
for verb in ("get", "list", "watch"):
    assert "no" in run(
        "kubectl", "auth", "can-i", verb, "secrets", "-A", "--as=system:serviceaccount:gateway:raftgate-proxies", check=False
    )
as_voter = ["kubectl", "--as=system:serviceaccount:gateway:raftgate"]
assert "only objects with the label" in run(*as_voter, "create", "service", "clusterip", "other", "--tcp=80", check=False)
assert "only objects with the label" in run(*as_voter, "delete", "service", "kubernetes", check=False)

version = run("raftgate", "--version").split()[1]
output = run(
    "sh",
    "-c",
    '"$@" 2>&1 | tee suite.out',
    "sh",
    "conformance.test",
    "-test.v",
    "-test.timeout=28m",
    f"-test.run=TestConformance/^({os.environ.get('TESTS', '.*')})$",
    "--gateway-class=raftgate",
    # The events would be deleted with their namespaces.
    "--cleanup-base-resources=false",
    "--conformance-profiles=GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP",
    "--usable-address=10.250.200.1",
    "--unusable-address=192.0.2.1",
    "--report-output=report.yaml",
    "--organization=raftgate",
    "--project=raftgate",
    f"--version={version}",
    "--url=https://raftgate.internal",
    "--contact=CONTRIBUTING.md",
)
tests = {verdict: re.findall(rf"^    --- {verdict}: TestConformance/(\w+) ", output, re.MULTILINE) for verdict in ("PASS", "FAIL", "SKIP")}
result(f"{len(tests['PASS'])} passed, {len(tests['FAIL'])} failed, {len(tests['SKIP'])} skipped")
assert output.endswith("PASS\n"), f"failed: {tests['FAIL']}"
assert all(it.startswith("Mesh") for it in tests["SKIP"]), tests["SKIP"]
events = run("kubectl", "get", "events", "-A", "-o", "custom-columns=:metadata.namespace,:reason")
assert "gateway-conformance-infra" in events and "Guard" not in events, events
if "REPORT" in os.environ:
    shutil.copy(pathlib.Path("report.yaml"), os.environ["REPORT"])
