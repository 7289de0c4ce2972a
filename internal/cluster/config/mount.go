package config

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// shellSpecial holds the characters for which an argument must be quoted in a shell.
const shellSpecial = " \t\"'`$&;|<>()*?!#\\{}~"

// MountCommand returns the command that mounts an export on a client. principals lists those in the
// volume's keytab, such as nfs/HOST@REALM, with spaces between them.
func (v *VolumeSpec) MountCommand(path, principals string) string {
	options, source := v.MountArguments(path, principals)
	if v.NFS4Path(path) != "" {
		options = slices.Insert(options, 0, "vers=4.2")
	}

	if strings.ContainsAny(source, shellSpecial) {
		source = "'" + strings.ReplaceAll(source, "'", `'\''`) + "'"
	}
	return fmt.Sprintf("mount -t nfs -o %s %s /mnt", strings.Join(options, ","), source)
}

// MountArguments is like MountSource, and includes what the export demands of its clients.
// principals is as for MountCommand.
func (v *VolumeSpec) MountArguments(path, principals string) (options []string, source string) {
	options, source = v.MountSource(path)
	export := v.Export(path)
	if export == nil || len(export.Clients) == 0 {
		return options, source
	}

	// The client is not known here, so the result suits the first entry of the client list.
	demands, _ := exportfs.ParseOptions(export.Clients[0].Options) // the cluster has validated them
	options = append(options, demands.MountOptions()...)
	if demands.AdmitsUnprotected() {
		return options, source
	}

	// Kerberos and TLS identify the server by its name.
	names := v.Hostnames
	if slices.ContainsFunc(options, func(option string) bool { return strings.HasPrefix(option, "sec=krb5") }) {
		names = v.kerberosNames(principals)
	}
	if len(names) > 0 {
		_, path, _ := strings.Cut(source, ":/")
		source = names[0] + ":/" + path
	}
	return options, source
}

// kerberosNames returns the names by which Kerberos clients may mount the volume, the best first.
func (v *VolumeSpec) kerberosNames(principals string) []string {
	var keyed []string
	for principal := range strings.FieldsSeq(principals) {
		_, instance, _ := strings.Cut(principal, "/")
		host, _, _ := strings.Cut(instance, "@")
		keyed = append(keyed, host)
	}

	// A name that the TLS certificate has too suits an export that demands both.
	lacksKey := func(name string) bool { return !slices.Contains(keyed, name) }
	both := slices.DeleteFunc(slices.Clone(v.Hostnames), lacksKey)
	return slices.Concat(both, keyed, v.Hostnames)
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
