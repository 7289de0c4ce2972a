package config

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// shellSpecial holds the characters for which an argument must be quoted in a shell.
const shellSpecial = " \t\"'`$&;|<>()*?!#\\{}~"

// ServerNames holds the names under which a volume can authenticate itself to clients.
type ServerNames struct {
	// Principals lists those in the volume's keytab, such as nfs/HOST@REALM.
	Principals []string
	// Certified lists the DNS names and IP addresses in the administrator's certificate. It is
	// empty if the cluster issues one, which then has the volume's addresses and host names.
	Certified []string
}

// certifies reports whether the administrator's certificate is valid for a name or an address.
func (n ServerNames) certifies(host string) bool {
	var cert x509.Certificate
	for _, name := range n.Certified {
		if ip := net.ParseIP(name); ip != nil {
			cert.IPAddresses = append(cert.IPAddresses, ip)
		} else {
			cert.DNSNames = append(cert.DNSNames, name)
		}
	}
	return cert.VerifyHostname(host) == nil
}

// MountCommand returns the command that mounts an export on a client.
func (v *VolumeSpec) MountCommand(path string, known ServerNames) string {
	options, source := v.MountArguments(path, known)
	if v.NFS4Path(path) != "" {
		options = slices.Insert(options, 0, "vers=4.2")
	}

	if strings.ContainsAny(source, shellSpecial) {
		source = "'" + strings.ReplaceAll(source, "'", `'\''`) + "'"
	}
	return fmt.Sprintf("mount -t nfs -o %s %s /mnt", strings.Join(options, ","), source)
}

// MountArguments is like MountSource, and includes what the export demands of its clients.
func (v *VolumeSpec) MountArguments(path string, known ServerNames) (options []string, source string) {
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
	uses := func(prefix string) bool {
		return slices.ContainsFunc(options, func(option string) bool { return strings.HasPrefix(option, prefix) })
	}
	var name string
	if uses("sec=krb5") {
		name = v.kerberosName(known, uses("xprtsec="))
	} else {
		name = v.tlsName(known)
	}

	if name != "" {
		_, path, _ := strings.Cut(source, ":/")
		source = name + ":/" + path
	}
	return options, source
}

// kerberosName returns the best name by which a Kerberos client can mount the volume, or "" if none
// is known. withTLS means that the client also checks the certificate.
func (v *VolumeSpec) kerberosName(known ServerNames, withTLS bool) string {
	var keyed []string
	for _, principal := range known.Principals {
		_, instance, _ := strings.Cut(principal, "/")
		host, _, _ := strings.Cut(instance, "@")
		keyed = append(keyed, host)
	}

	lacksKey := func(name string) bool { return !slices.Contains(keyed, name) }
	both := slices.DeleteFunc(slices.Clone(v.Hostnames), lacksKey)
	names := slices.Concat(both, keyed, v.Hostnames)

	if i := slices.IndexFunc(names, known.certifies); withTLS && i >= 0 {
		return names[i]
	}
	return cmp.Or(names...)
}

// tlsName returns the best name by which a TLS client can mount the volume, or "" if it should use
// the address.
func (v *VolumeSpec) tlsName(known ServerNames) string {
	// The volume's own names are known to lead to it, while a certificate may be shared with other
	// servers.
	if i := slices.IndexFunc(v.Hostnames, known.certifies); i >= 0 {
		return v.Hostnames[i]
	}
	if known.certifies(v.MountAddr().Addr().String()) {
		return ""
	}

	for _, name := range known.Certified {
		isHostName := net.ParseIP(name) == nil && !strings.Contains(name, "*")
		host, _, _ := strings.Cut(strings.ToLower(name), ".")
		isLocal := host == "localhost" || host == "localhost4" || host == "localhost6"
		if isHostName && !isLocal {
			return name
		}
	}
	return cmp.Or(v.Hostnames...)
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
