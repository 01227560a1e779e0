#!/usr/bin/env bash
# Builds the image and runs a script, with Docker and Podman in an emulated machine that has no network. Needs root, qemu and e2fsprogs.
# Usage: tests/scenarios/packages/containers.sh PROGRAM GUEST [SCRIPT]    build-guest.sh creates the directory GUEST. SCRIPT is a file in guest/.
set -euo pipefail
top=$(cd "$(dirname "$0")/../../.." && pwd)
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cp -a "$2" "$work/root"
install -D --strip "$1" "$work/root/builder/program"
install "$top/tests/scenarios/packages/in-guest.sh" "$work/root/test"
cp "$top/tests/scenarios/packages/guest/${3:-compose.sh}" "$work/root/scenario.sh"
cp "$top/docs/guides/docker.md" "$work/root"
cp /etc/ssl/certs/ca-certificates.crt "$work/root/builder"
mkdir "$work/root/source"
cp -R "$top"/{cluster,Cargo.toml,.dockerignore} "$work/root/source"
mkfs.ext4 -q -d "$work/root" "$work/disk" 6G
timeout 30m qemu-system-x86_64 -accel tcg -cpu Westmere -smp 2 -m 4G -nic none -nographic -no-reboot -kernel "$2/vmlinuz" -initrd "$2/initrd.img" \
    -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -append 'root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off init=/test' \
    </dev/null | tee "$work/console"
grep -q '^the containers work' "$work/console"
