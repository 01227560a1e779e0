#!/usr/bin/env python3
"""Fails if an ignored test or a scenario belongs to no step. Prints the ignored tests that belong to .ci/run.

Usage: .ci/ignored.py LOG    LOG is the output of a whole `cargo test`.

A test whose reason starts with "slow" needs a filter in .ci/long. All other ignored tests belong to .ci/run.
The steps of .ci/long must run their tests through .ci/cargo-test, which checks the filters.
"""

import re
import subprocess
import sys
from pathlib import Path


def ignored_tests(log: str) -> list[tuple[str, str, bool]]:
    """Returns cargo's option for the target of each ignored test, its name, and whether it is slow."""
    tests = []
    target = ""
    for line in log.splitlines():
        if running := re.match(r" *Running (?:tests/(\w+))?", line):
            target = f"--test {running[1]}" if running[1] else "--lib"
        elif test := re.match(r"test (\S+) .*\.\.\. ignored(, slow)?", line):
            tests.append((target, test[1], bool(test[2])))
    return tests


def problems(commands: str, slow: list[tuple[str, str]], scenarios: set[tuple[str, str]]) -> list[str]:
    """Compares the commands of all steps with the slow tests and the scenarios."""
    commands = re.sub(r"(?m)^ *#.*", "", commands)
    named = {(area, name) for area, names in re.findall(r"tests/run (\w+) (.*)", commands) for name in names.split()}
    lists = re.findall(r"(--lib|--test \w+) -- --ignored (.*)", commands)
    filters = {(target, word) for target, words in lists for word in words.split() if not word.startswith("-")}
    pairs = {(test, part) for test in slow for part in filters if test[0] == part[0] and part[1] in test[1]}
    return sorted(
        [f"no step runs the scenario {area} {name}" for area, name in scenarios - named]
        + [f"there is no scenario {area} {name}" for area, name in named - scenarios]
        + [f"no step runs the test {name}" for _, name in set(slow) - {test for test, _ in pairs}]
        + [f"no slow test matches {word}" for _, word in filters - {part for _, part in pairs}]
    )


def unchecked_filters(plan: str) -> list[str]:
    """Returns a problem for each command of .ci/long that would pass if its filter matched no test."""
    commands = [line for line in plan.splitlines() if "cargo test" in line and "--no-run" not in line]
    return [f"use .ci/cargo-test instead of cargo test in: {command}" for command in commands]


def main() -> None:
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_file():
        sys.exit(__doc__)
    root = Path(__file__).resolve().parent.parent
    tests = ignored_tests(Path(sys.argv[1]).read_text())
    plan = subprocess.check_output([root / ".ci/long", "--plan"], text=True)
    commands = (root / ".ci/run").read_text() + plan
    areas = [support.parent for support in root.glob("tests/scenarios/*/support")]
    scenarios = {(area.name, path.stem) for area in areas for path in area.iterdir() if path.suffix in (".sh", ".py", ".mjs")}
    slow = [(target, name) for target, name, is_slow in tests if is_slow]
    if found := problems(commands, slow, scenarios) + unchecked_filters(plan):
        sys.exit("\n".join([*found, "correct .ci/run or .ci/long-steps.sh"]))
    print("\n".join(name for _, name, is_slow in tests if not is_slow))


if __name__ == "__main__":
    main()
