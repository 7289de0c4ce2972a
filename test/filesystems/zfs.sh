#!/usr/bin/env bash
# zfs.sh DIR builds Debian's ZFS modules for Debian's user-mode kernel. DIR has the files of the
# packages zfs-dkms and linux-source, and gets spl.ko and zfs.ko. The host's kernel is not involved.
set -euo pipefail
cd "$1/usr/src"
kernel=$(command -v linux.uml)
export ARCH=um

# exports prints the kernel's Module.symvers, which its package lacks. An exported symbol is three
# pointers: to itself, its name and its namespace. A name may be the end of a longer one.
exports() {
	local base kind
	base=$((0x$(objdump -h -j __ksymtab_strings "$kernel" | awk '/__ksymtab/ { print $4 }')))
	objcopy -O binary -j __ksymtab_strings "$kernel" section
	strings -a -n 1 -t d section >names
	for kind in "" _gpl; do
		objcopy -O binary -j "__ksymtab$kind" "$kernel" section
		od -An -v -w24 -t u8 section | awk -v base="$base" -v kind="EXPORT_SYMBOL${kind^^}" '
			NR == FNR { for (i = 0; i < length($2); i++) name[base + $1 + i] = substr($2, i + 1); next }
			{ printf "0x00000000\t%s\tvmlinux\t%s\t%s\n", name[$2], kind, name[$3] }' names -
	done
}

tar -xf linux-source-*.tar.xz --exclude '*/drivers/*.[ch]' --exclude '*.dts*' --exclude '*.rst'
source=$(realpath linux-source-*/)
exports >"$source/Module.symvers"
"$kernel" --showconfig >"$source/.config"
"$source/scripts/config" --file "$source/.config" -d DEBUG_INFO_DWARF_TOOLCHAIN_DEFAULT -e DEBUG_INFO_NONE
make -s -C "$source" olddefconfig modules_prepare

cd zfs-*/
./configure --quiet --disable-dependency-tracking --with-config=kernel --with-linux="$source" --with-linux-obj="$source"
make -s -j "$(nproc)" -C module
cp module/spl.ko module/zfs.ko "$1"
rm -rf "$1/usr/src"
