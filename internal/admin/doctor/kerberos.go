package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/wire/krb5"
)

// KerberosVolume is a volume that has a keytab, or an export that accepts Kerberos.
type KerberosVolume struct {
	Name      string
	Addresses []netip.Addr // at which clients mount it; none if any address may lead to it
	Keys      []krb5.Key
	// Err is why the keytab cannot be read.
	Err error
	// ClientAhead is how far the clock of this node's last Kerberos client was ahead.
	ClientAhead time.Duration
}

// reverseResolver is a Resolver that also finds the names of an address.
type reverseResolver interface {
	LookupAddr(ctx context.Context, addr string) ([]string, error)
}

func checkKerberos(ctx context.Context, _ *host, cfg *Config) []finding {
	if len(cfg.Kerberos) == 0 {
		return []finding{skip("No volume uses Kerberos.")}
	}

	var all []finding
	for i := range cfg.Kerberos {
		all = append(all, checkKerberosVolume(ctx, cfg.Resolver, &cfg.Kerberos[i])...)
	}
	return all
}

const synchronizeAdvice = "Synchronize the clocks of the nodes, the clients and the KDC with NTP."

// checkKerberosVolume checks a volume's keytab, the clock of its last client, and the DNS records
// of the keytab's hosts.
func checkKerberosVolume(ctx context.Context, resolver Resolver, volume *KerberosVolume) (all []finding) {
	setKeytab := "Run `holdfast volume keys set " + volume.Name + " --keytab FILE`."
	switch {
	case volume.Err != nil:
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("The keytab of volume %s is unreadable: %v.", volume.Name, volume.Err),
			advice: setKeytab,
		}}
	case len(volume.Keys) == 0:
		return []finding{{
			status: api.FindingProblem,
			found:  "Volume " + volume.Name + " has an export with Kerberos, but no keytab.",
			advice: setKeytab,
		}}
	}

	const skewWarning = krb5.MaxSkew / 5
	if skew := volume.ClientAhead.Abs(); skew > skewWarning {
		skewed := finding{
			status: api.FindingWarning,
			found: fmt.Sprintf("The clock of the last client of volume %s differed by %v, and Kerberos allows %v.",
				volume.Name, skew.Round(time.Second), krb5.MaxSkew),
			advice: synchronizeAdvice,
		}
		if skew > krb5.MaxSkew {
			skewed.status = api.FindingProblem
		}
		all = append(all, skewed)
	}

	var hosts []string
	for _, key := range volume.Keys {
		hosts = appendNew(hosts, strings.ToLower(key.Host))
	}
	mountable := slices.IndexFunc(hosts, func(name string) bool { return volume.reachedBy(ctx, resolver, name) })
	if mountable < 0 {
		return append(all, finding{
			status: api.FindingWarning,
			found: fmt.Sprintf(
				"The keytab of volume %s is for %s, which does not resolve to the volume's address here.",
				volume.Name, strings.Join(hosts, ", ")),
			advice: "Clients must mount the name in the principal: add it to DNS.",
		})
	}

	if reverse, ok := resolver.(reverseResolver); ok {
		all = append(all, checkReverseNames(ctx, reverse, volume, hosts)...)
	}
	return append(all,
		fine("Volume %s has a key for nfs/%s, and that name leads to it.", volume.Name, hosts[mountable]))
}

// reachedBy reports whether a host name resolves to an address at which clients can mount the
// volume.
func (v *KerberosVolume) reachedBy(ctx context.Context, resolver Resolver, name string) bool {
	addrs, _ := resolver.LookupNetIP(ctx, "ip", name) // a name that does not resolve has none
	for _, addr := range addrs {
		if len(v.Addresses) == 0 || slices.Contains(v.Addresses, addr.Unmap()) {
			return true
		}
	}
	return false
}

// checkReverseNames warns of each address of a volume whose name is not among the keytab's hosts.
// A client that canonicalizes names by reverse lookup would ask for a ticket for that name.
func checkReverseNames(
	ctx context.Context, resolver reverseResolver, volume *KerberosVolume, hosts []string,
) []finding {
	var all []finding
	for _, addr := range volume.Addresses {
		// If the address has no name, clients keep the name that they mount.
		names, _ := resolver.LookupAddr(ctx, addr.String())
		if len(names) == 0 {
			continue
		}

		name := strings.TrimSuffix(names[0], ".")
		if !slices.Contains(hosts, strings.ToLower(name)) {
			all = append(all, finding{
				status: api.FindingWarning,
				found: fmt.Sprintf("The address %v of volume %s resolves to %s, for which the keytab has no key.",
					addr, volume.Name, name),
				advice: "Correct the reverse record, or set rdns = false in the clients' krb5.conf.",
			})
		}
	}
	return all
}
