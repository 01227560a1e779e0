#!/usr/bin/env bash
# Builds the archive, the Debian package and their checksums, and prints the directory that holds them. Needs dpkg-dev and g++.
# Usage: cluster/release.sh [OUTPUT_DIRECTORY]
# PROGRAM names a build to pack in place of a new one. If TAG is set, it must be "v" followed by the version.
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
if [ -z "${PROGRAM:-}" ]; then
    cargo build --manifest-path "$top/Cargo.toml" --target-dir "$target" --locked --profile dist
    PROGRAM=$target/dist/raftgate
fi
built=$("$PROGRAM" --version | cut -d' ' -f2)
[ "$built" = "$version" ] || fail "$PROGRAM has version $built, but Cargo.toml has $version; build it again"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
name=raftgate-$version-$(uname -m)-linux
install -D --strip "$PROGRAM" "$work/$name/raftgate"
"$top/cluster/manual.sh" "$work/$name"
mkdir -p "$output"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$output/$name.tar.gz" "$name"
package=$(PROGRAM=$PROGRAM "$top/cluster/debian/build.sh" "$output")
(cd "$output" && sha256sum "$name.tar.gz" "${package##*/}" >SHA256SUMS)
echo "$output"
