# Three bare Debian systems with systemd, on a network of their own. The package of the program $new is in bare/root.
: "${new:?}"
top=$(cd "$(dirname "$0")/../../.." && pwd)
work=$(mktemp -d) net=raftgate-deb-$$ pids=() machines=()
# Each systemd needs a subtree of its own, below the cgroups of this script.
mapfile -t cgroups < <(findmnt -nlo TARGET -t cgroup2 | sed "s|$|$(sed -n 's/^0:://p' /proc/self/cgroup)/$net|"
    sed -n "s|.*:name=systemd:\(.*\)|/sys/fs/cgroup/systemd\1/$net|p" /proc/self/cgroup)
in_own_cgroup() {
    for cgroup in "${cgroups[@]}"; do
        mkdir -p "$cgroup/$1"
        echo "$BASHPID" >"$cgroup/$1/cgroup.procs"
    done
    exec "${@:2}"
}
end() {
    touch "$work/stop"
    kill "${pids[@]}" 2>/dev/null || true
    wait
    for name in switch 1 2 3; do ip netns delete "$net-$name" 2>/dev/null || true; done
    find "${cgroups[@]}" -depth -type d -delete 2>/dev/null || true
    rm -rf --one-file-system "$work"
}
trap end EXIT
trap 'echo "failed in line $LINENO" >&2; tail "$work/console1"; on 1 journalctl -u raftgate -n 20' ERR
outside() { ip netns exec "$net-switch" "$@"; }
on() { nsenter --all --target "$(pgrep -P "${machines[$1]}" -x systemd)" "${@:2}"; }
. "$top/tests/cluster.sh"
cd "$work"

. /etc/os-release
mirror=$(apt-get indextargets --format '$(REPO_URI)' "Codename: $VERSION_CODENAME" "Origin: Debian" | sed -n 1p)
debootstrap --variant=minbase --include=systemd "$VERSION_CODENAME" bare "$mirror" >debootstrap.log
mv "$(PROGRAM=$new "$top/cluster/debian/build.sh" .)" bare/root/new.deb

boot_machines() {
    ip netns add "$net-switch"
    outside sh -c 'ip link add nodes type bridge; ip addr add 10.79.0.254/24 dev nodes; ip link set nodes up; ip link set lo up'
    ip netns exec "$net-switch" python3 -m http.server --bind 10.79.0.254 --directory bare/srv 9001 >/dev/null 2>&1 & pids+=($!)
    for id in 1 2 3; do
        ip netns add "$net-$id"
        outside ip link add "port$id" type veth peer name eth0 netns "$net-$id"
        outside ip link set "port$id" master nodes up
        ip netns exec "$net-$id" sh -c "ip addr add 10.79.0.$id/24 dev eth0; ip link set eth0 up; ip link set lo up"
        cp -a bare "machine$id"
        in_own_cgroup "$id" systemd-nspawn --boot --directory "machine$id" --register=no --keep-unit --network-namespace-path "/run/netns/$net-$id" \
            </dev/null >"console$id" 2>&1 & pids+=($!) machines[id]=$!
        within 60 on "$id" systemctl is-active multi-user.target
    done
}
