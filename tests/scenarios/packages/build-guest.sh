#!/usr/bin/env bash
# Builds the system in which containers.sh runs: Debian with a kernel, Docker and Podman, and a bare Debian as /base.tar. Needs root and debootstrap.
# Usage: tests/scenarios/packages/build-guest.sh DIRECTORY
set -euo pipefail
[ -n "${ISOLATED:-}" ] || ISOLATED=1 exec unshare --mount "$0" "$@"
. /etc/os-release
mirror=$(apt-get indextargets --format '$(REPO_URI)' "Codename: $VERSION_CODENAME" "Origin: Debian" | sed -n 1p)
debootstrap --variant=minbase --include=linux-image-cloud-amd64,docker.io,docker-cli,docker-compose,docker-buildx,podman,crun,passt,uidmap,nftables,curl,iproute2 trixie "$1" "$mirror"
debootstrap --variant=minbase bookworm "$1/base" "$mirror"
tar -C "$1/base" --exclude='*.deb' --exclude=./usr/share --exclude=./var/lib/apt -cf "$1/base.tar" .
rm -r --one-file-system "${1:?}/base" "$1"/var/cache/apt/archives/*.deb
