#!/usr/bin/env bash
# Builds the archive, the Debian package, the chart and their checksums, and prints their directory. Needs dpkg-dev, g++, and the tools of
# benches/optimize.sh.
# Usage: cluster/release.sh [OUTPUT_DIRECTORY]
# PROGRAM names a build to pack in place of a new one. If TAG is set, it must be "v" followed by the version.
# IMAGE names the repository of the image that the chart uses.
set -euo pipefail
umask 022
top=$(cd "$(dirname "$0")/.." && pwd)
target=${CARGO_TARGET_DIR:-$top/target}
output=${1:-$target/packages}
fail() {
    echo "release.sh: $*" >&2
    exit 1
}

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$top/Cargo.toml")
[ "${TAG:-v$version}" = "v$version" ] || fail "the tag is $TAG, but Cargo.toml has version $version; change one of them"
grep -qx "## $version" "$top/CHANGELOG.md" || fail "CHANGELOG.md needs a section \"## $version\""
[ "$(grep -cxE "(version|appVersion): $version" "$top/cluster/chart/Chart.yaml")" = 2 ] || fail "cluster/chart/Chart.yaml needs the version $version"
[ -n "${PROGRAM:-}" ] || PROGRAM=$("$top/benches/optimize.sh")
built=$("$PROGRAM" --version | cut -d' ' -f2)
[ "$built" = "$version" ] || fail "$PROGRAM has version $built, but Cargo.toml has $version; build it again"
# Ubuntu 22.04 and RHEL 9 must be able to run it. Packed relocations need 2.36.
glibc=$(objdump -p "$PROGRAM" | sed -n 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/; s/.* GLIBC_2\.\([0-9]*\).*/\1/p' | sort -n | tail -n 1)
((glibc <= 34)) || fail "$PROGRAM needs glibc 2.$glibc, but the limit is 2.34; build it with BUILD_PORTABLE=1"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
name=raftgate-$version-$(uname -m)-linux
install -D --strip "$PROGRAM" "$work/$name/raftgate"
"$top/cluster/manual.sh" "$work/$name"
mkdir -p "$output"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$output/$name.tar.gz" "$name"
package=$(PROGRAM=$PROGRAM "$top/cluster/debian/build.sh" "$output")
cp -R "$top/cluster/chart" "$work/raftgate"
[ -z "${IMAGE:-}" ] || sed -i "s|^image: .*|image: $IMAGE:$version|" "$work/raftgate/values.yaml"
# This is the layout of `helm package`, which the build image lacks.
(cd "$work" && { echo raftgate/Chart.yaml; find raftgate -type f ! -path raftgate/Chart.yaml | sort; } | tar --owner=0 --group=0 --numeric-owner -cz -T -) >"$output/raftgate-$version.tgz"
(cd "$output" && sha256sum "$name.tar.gz" "${package##*/}" "raftgate-$version.tgz" >SHA256SUMS)
echo "$output"
