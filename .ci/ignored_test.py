"""Tests that ignored.py finds the checks that no step runs."""

from ignored import ignored_tests, problems, unchecked_filters

LOG = """
     Running unittests src/lib.rs (target/debug/deps/a)
test a::quick ... ok
test a::bare ... ignored
     Running tests/processes/main.rs (target/debug/deps/b)
test b::flood ... ignored, slow: needs an idle machine
"""
assert ignored_tests(LOG) == [("--lib", "a::bare", False), ("--test processes", "b::flood", True)]

SLOW = [("--test processes", "b::flood")]
SCENARIOS = {("acme", "limits")}
assert problems("cargo test --test processes -- --ignored b::\ntests/run acme limits", SLOW, SCENARIOS) == []
assert problems("cargo test --lib -- --ignored b::\n# tests/run acme limits\ntests/run http3 limits", SLOW, SCENARIOS) == [
    "no slow test matches b::",
    "no step runs the scenario acme limits",
    "no step runs the test b::flood",
    "there is no scenario http3 limits",
]

assert unchecked_filters("cargo test --no-run\nenv A=1 .ci/cargo-test --lib -- a") == []
assert len(unchecked_filters("env A=1 cargo test --lib -- a")) == 1
