package cutover

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// The IDs of findings.
const (
	// FindingMounts is about clients that cannot stay mounted.
	FindingMounts = "mounts"
	// FindingKeys is about keys that a volume can be given only once it exists.
	FindingKeys = "keys"

	findingCluster = "cluster"
	findingFiles   = "files"
	findingPorts   = "ports"
	findingAddress = "address"
)

func (r *Report) add(id, name string, status api.FindingStatus, found, advice string) {
	r.Findings = append(r.Findings, api.Finding{ID: id, Name: name, Status: status, Found: found, Advice: advice})
}

// warnLostMounts warns, once, of mounts that cannot be kept. whose continues the words "mounts of".
// An empty advice stands for the usual one, to unmount them.
func (r *Report) warnLostMounts(whose, why, advice string) {
	finding := api.Finding{
		ID:     FindingMounts,
		Name:   "mounts of " + whose,
		Status: api.FindingWarning,
		Found:  why,
		Advice: cmp.Or(advice, "Unmount them before the switch, or their programs get errors."),
	}
	if !slices.Contains(r.Findings, finding) {
		r.Findings = append(r.Findings, finding)
	}
}

// checkVersion reports a problem if the volumes would continue the old server's directory listings
// at the wrong place. It applies only to a switch in which clients stay mounted.
func (r *Report) checkVersion(clusterVersion uint32) {
	if clusterVersion < clusterversion.ForeignCookies {
		r.add(findingCluster, "cluster", api.FindingProblem,
			"It still has the formats of release 1.0, so a directory listing that spans the switch could "+
				"lack names without an error.",
			"Upgrade all nodes, and run `holdfast node finalize-upgrade`.")
	}
}

// checkKeys warns of the exports of a new volume that need the old server's keys.
func (r *Report) checkKeys(volume *config.VolumeSpec) {
	warn := func(found, flags string) {
		advice := "Right after the switch, run `holdfast volume keys set " + volume.Name + " " + flags + "`."
		r.add(FindingKeys, "keys of volume "+volume.Name, api.FindingWarning, found, advice)
	}

	if path := volume.KerberosExport(); path != "" {
		warn("Export "+path+" uses Kerberos. Those clients cannot stay mounted, "+
			"and cannot mount until the volume has the old server's keytab.", "--keytab /etc/krb5.keytab")
	}
	if path := tlsExport(volume); path != "" {
		warn("Export "+path+" uses TLS. Those clients cannot stay mounted, and cannot mount until the volume has "+
			"a certificate that they trust, and for mtls their authority (--client-ca).",
			"--certificate FILE --key FILE")
	}
}

// tlsExport returns the path of an export that uses TLS, or "".
func tlsExport(volume *config.VolumeSpec) string {
	isTLS := func(option string) bool {
		return strings.HasPrefix(option, "xprtsec=") && strings.Contains(option, "tls")
	}
	for _, export := range volume.Exports {
		for _, client := range export.Clients {
			if slices.ContainsFunc(client.Options, isTLS) {
				return export.Path
			}
		}
	}
	return ""
}

func hasFinding(findings []api.Finding, id string) bool {
	return slices.ContainsFunc(findings, func(f api.Finding) bool { return f.ID == id })
}

func (s *Switch) warnOf(findings ...api.Finding) {
	for _, finding := range findings {
		s.env.Console.Warn(finding.String())
	}
}

// sentence ends a message with a period.
func sentence(text string) string { return strings.TrimSuffix(text, ".") + "." }
