package config

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// MountCommand returns the command that mounts an export on a client.
func (v *VolumeSpec) MountCommand(path string) string {
	options, source := v.MountSource(path)
	if v.NFS4Path(path) != "" {
		options = slices.Insert(options, 0, "vers=4.2")
	}
	if e := v.Export(path); e != nil && len(e.Clients) > 0 {
		first, _ := exportfs.ParseOptions(e.Clients[0].Options) // the cluster has validated them
		options = append(options, first.MountOptions()...)
		if !first.AdmitsUnprotected() && len(v.Hostnames) > 0 {
			source = v.Hostnames[0] + source[strings.Index(source, ":/"):]
		}
	}
	if strings.ContainsAny(source, " \t\"'`$&;|<>()*?!#\\{}~") {
		source = "'" + strings.ReplaceAll(source, "'", `'\''`) + "'"
	}
	return fmt.Sprintf("mount -t nfs -o %s %s /mnt", strings.Join(options, ","), source)
}

// MountSource returns the mount options that a client needs for an export, if any, and the
// host:path that it mounts.
func (v *VolumeSpec) MountSource(path string) (options []string, source string) {
	if short := v.NFS4Path(path); short != "" {
		path = short
	} else {
		options = append(options, "vers=3")
	}
	at := v.MountAddr()
	host := at.Addr().String()
	if at.Addr().Is6() {
		host = "[" + host + "]"
	}
	number := at.Port()
	if v.NodePort != 0 && (at.Addr().IsLoopback() || at.Addr().IsUnspecified()) {
		host, number = "NODE", v.NodePort // clients on other machines can use only the node port
	}
	if number != DefaultNFSPort {
		options = append(options, fmt.Sprintf("port=%d", number))
	}
	return options, host + ":" + path
}
