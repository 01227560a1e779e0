"""Runs the commands of the manual as they are written."""

import re
import shlex

from checks import TOP, run


def commands(page, heading):
    """Returns the `sh` blocks in a section of a page."""
    section = (TOP / "docs/guides" / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    assert blocks, f"{page} has no commands below the heading {heading!r}"
    return blocks


def follow(kube, *blocks):
    """Runs the blocks in one shell, and returns their output. A line of the form `COMMAND   # OUTPUT` must print that output."""
    script = [f". {shlex.quote(str(TOP / 'tests/cluster.sh'))}"]
    for line in "".join(blocks).splitlines():
        command, separator, output = line.partition("   # ")
        script.append(shlex.join(["is", output, "eval", command]) if separator else line)
    variables = (f"KUBECONFIG={kube.kubeconfig}", f"KUBECACHEDIR={kube.folder / 'cache'}")
    return run("env", *variables, "bash", "-euo", "pipefail", "-c", "\n".join(script))
