#!/usr/bin/env bash
# The programs in the archive and the Debian package run the demo and serve the console, away from the sources. Needs root, curl and dpkg-dev.
# Usage: tests/scenarios/packages/installed.sh PROGRAM
set -euo pipefail
[ -n "${ISOLATED:-}" ] || ISOLATED=1 exec unshare --net --mount "$0" "$@"
top=$(cd "$(dirname "$0")/../../.." && pwd)
. "$top/tests/scenarios/packages/processes.sh"
PROGRAM=$(realpath "$1") "$top/cluster/release.sh" "$work"
cd "$work"
sha256sum -c SHA256SUMS
helm template raftgate raftgate-*.tgz --kube-version 1.30.0 | grep -c "kind: StatefulSet"
tar -xf raftgate-*.tar.gz
dpkg-deb -x raftgate_*.deb package
mount -t tmpfs none "$top"
ip link set lo up
export no_proxy='*'
for program in raftgate-*-linux/raftgate package/usr/bin/raftgate; do
    "$program" --version | grep -E '^raftgate [0-9.]+ \([0-9a-f]{8}'
    "$program" demo --once
    "$program" serve 2>log & pids+=($!)
    curl -fs --retry 30 --retry-delay 1 --retry-connrefused 127.0.0.1:9081/ | grep '<title>'
    curl -fs -o /dev/null 127.0.0.1:9081/console/main.js
    stop
done
