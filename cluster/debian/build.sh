#!/usr/bin/env bash
# Builds the Debian package, and prints its path. Needs dpkg-dev and g++. PROGRAM names a build to pack in place of a new one.
# Usage: cluster/debian/build.sh [OUTPUT_DIRECTORY]
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
top=${here%/cluster/debian}
target=${CARGO_TARGET_DIR:-$top/target}
output=${1:-$target/debian}
[ -n "${PROGRAM:-}" ] || cargo build --manifest-path "$top/Cargo.toml" --locked -p raftgate --profile dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/debian/raftgate program=$work/debian/raftgate/usr/bin/raftgate

install -D --strip "${PROGRAM:-$target/dist/raftgate}" "$program"
install -D -m 644 -t "$root/lib/systemd/system" "$here/raftgate.service"
install -D -m 644 -t "$root/etc/raftgate" "$here/node.toml"
install -D -m 644 "$here/logrotate" "$root/etc/logrotate.d/raftgate"
install -D -m 644 "$here/needrestart.conf" "$root/etc/needrestart/conf.d/raftgate.conf"
"$top/cluster/manual.sh" "$root/usr/share/doc/raftgate"
install -D -m 644 "$top/LICENSE" "$root/usr/share/doc/raftgate/copyright"
"$program" completions bash | install -D -m 644 /dev/stdin "$root/usr/share/bash-completion/completions/raftgate"
install -D -t "$root/DEBIAN" "$here"/{postinst,prerm,postrm}
find "$root/etc" -type f -printf '/etc/%P\n' >"$root/DEBIAN/conffiles"

touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O "$program" | sed 's/^shlibs:Depends=//')
# The time of the commit orders builds of one version.
committed=$(TZ=UTC git -C "$top" log -1 --format=+%cd --date=format-local:%Y%m%d%H%M 2>/dev/null || true)
version=$("$program" --version | cut -d' ' -f2)$committed architecture=$(dpkg --print-architecture)
cat >"$root/DEBIAN/control" <<CONTROL
Package: raftgate
Version: $version
Architecture: $architecture
Maintainer: ${DEBFULLNAME:-raftgate} <${DEBEMAIL:-root@localhost}>
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: $libraries, passwd
Recommends: ca-certificates, logrotate
Section: httpd
Priority: optional
Description: HTTP gateway that replicates its own configuration
 Every node is a reverse proxy and a Raft member, so a cluster needs no database.
CONTROL
mkdir -p "$output"
package=$output/raftgate_${version}_$architecture.deb
dpkg-deb --root-owner-group -Zgzip --build "$root" "$package" >/dev/null
echo "$package"
