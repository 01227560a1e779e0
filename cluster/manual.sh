#!/usr/bin/env bash
# Copies the manual, and the files that it links to, for the archive and the Debian package.
# Usage: cluster/manual.sh DIRECTORY
set -euo pipefail
mkdir -p "$1"
directory=$(realpath "$1")
cd "$(dirname "$0")/.."
cp -R --parents --no-preserve=mode {README,CHANGELOG,CONTRIBUTING,SECURITY}.md LICENSE docs cluster/{monitoring,chart/values.yaml,debian/raftgate.service} \
    {benches,jepsen}/*.md jepsen/results tests/scenarios/kubernetes/{README.md,conformance-report.yaml} "$directory"
