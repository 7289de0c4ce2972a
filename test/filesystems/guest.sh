#!/usr/bin/env bash
# guest.sh PROGRAM [ARGUMENT...] runs a program in user-mode Linux, as for `go test -exec`. The guest
# has Btrfs, and ZFS if LAB_ZFS names the directory that zfs.sh has filled. It can read the host's
# files, and has a disk of its own at /var/tmp.
set -euo pipefail

work=$(mktemp -d /tmp/holdfast-guest.XXXX)
disk=$(mktemp /var/tmp/holdfast-guest.XXXX)
mappings=$(sysctl -n vm.max_map_count)
trap 'rm -rf "$work" "$disk"; sysctl -q vm.max_map_count="$mappings" || true' EXIT
mkfs.ext4 -q -F -O ^has_journal "$disk" 32G
mkdir -p /var/tmp/holdfast-failures

# Once the guest's memory is fragmented, each page of a process takes one mapping on the host. The
# kernel's default limit then suffices for only 256 MiB, so it is raised while the guest runs.
((mappings >= 1 << 20)) || sysctl -q vm.max_map_count=$((1 << 20)) || true

# prepare runs in the guest.
prepare() {
	mount -t proc none /proc
	mount -t sysfs none /sys
	mount -t tmpfs none /run
	mountpoint -q /dev || mount -t devtmpfs none /dev
	mkdir -p /run/kernel/lib
	ln -s /usr/lib/uml/modules /run/kernel/lib/modules
	modprobe -d /run/kernel -a loop xfs tun veth bridge
	ip link set lo up

	mount -o noinit_itable /dev/ubda /var/tmp
	mkdir /var/tmp/holdfast-failures
	mount -t hostfs -o /var/tmp/holdfast-failures none /var/tmp/holdfast-failures
	export TMPDIR=/var/tmp

	[ -n "${LAB_ZFS:-}" ] || return 0
	insmod "$LAB_ZFS/spl.ko"
	insmod "$LAB_ZFS/zfs.ko" zfs_arc_max=$((512 << 20))
	export PATH=$LAB_ZFS/sbin:$LAB_ZFS/usr/sbin:$PATH
	export LD_LIBRARY_PATH=$LAB_ZFS/lib/x86_64-linux-gnu:$LAB_ZFS/usr/lib/x86_64-linux-gnu
}

cat >"$work/init" <<INIT
#!/bin/bash
$(declare -p PATH ${!HOLDFAST_*} ${!LAB_*})
$(declare -f prepare)
(set -e; prepare; cd ${PWD@Q}; ${*@Q})
echo "guest: exit status \$?"
echo o >/proc/sysrq-trigger
sleep 5
INIT
chmod +x "$work/init"

go -C "$(dirname "$0")/../.." build -o "$work/uml" ./test/uml/run

# The kernel signals its whole process group when it ends, so job control gives it one of its own.
# Its tick is periodic, because with one-shot timers it has been left idle with no timer armed.
set -m
"$work/uml" "$work" mem=3G rootfstype=hostfs rootflags=/ ro init="$work/init" ubd0="$disk" \
	uml_dir="$work" con=null con0=null,fd:1 nohz=off highres=off quiet </dev/null > >(tee "$work/console") 2>&1 &
trap "kill -KILL -- -$!" INT TERM
wait $! || true
grep -q 'guest: exit status 0' "$work/console"
