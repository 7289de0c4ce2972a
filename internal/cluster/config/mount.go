package config

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// shellSpecial holds the characters for which an argument must be quoted in a shell.
const shellSpecial = " \t\"'`$&;|<>()*?!#\\{}~"

// MountCommand returns the command that mounts an export on a client.
func (v *VolumeSpec) MountCommand(path string) string {
	options, source := v.MountSource(path)
	if v.NFS4Path(path) != "" {
		options = slices.Insert(options, 0, "vers=4.2")
	}

	// The client is not known here, so the command suits the first entry of the client list.
	if export := v.Export(path); export != nil && len(export.Clients) > 0 {
		demands, _ := exportfs.ParseOptions(export.Clients[0].Options) // the cluster has validated them
		options = append(options, demands.MountOptions()...)

		// Kerberos and TLS identify the server by its name.
		if !demands.AdmitsUnprotected() && len(v.Hostnames) > 0 {
			hostEnd := strings.Index(source, ":/")
			source = v.Hostnames[0] + source[hostEnd:]
		}
	}

	if strings.ContainsAny(source, shellSpecial) {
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
		// The export is outside the NFSv4 root, so only NFSv3 reaches it.
		options = append(options, "vers=3")
	}

	mount := v.MountAddr()
	host := mount.Addr().String()
	if mount.Addr().Is6() {
		host = "[" + host + "]"
	}

	port := mount.Port()
	localOnly := mount.Addr().IsLoopback() || mount.Addr().IsUnspecified()
	if v.NodePort != 0 && localOnly {
		// Clients on other machines can use only the node port. The reader replaces NODE with any
		// data node.
		host = "NODE"
		port = v.NodePort
	}

	if port != DefaultNFSPort {
		options = append(options, fmt.Sprintf("port=%d", port))
	}
	return options, host + ":" + path
}
