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

const synchronize = "Synchronize the clocks of the nodes, the clients and the KDC with NTP."

func checkKerberosVolume(ctx context.Context, r Resolver, v *KerberosVolume) (all []finding) {
	give := "Run `holdfast volume keys set " + v.Name + " --keytab FILE`."
	switch {
	case v.Err != nil:
		return []finding{{api.FindingProblem, fmt.Sprintf("The keytab of volume %s is unreadable: %v.", v.Name, v.Err), give}}
	case len(v.Keys) == 0:
		return []finding{{api.FindingProblem, "Volume " + v.Name + " has an export with Kerberos, but no keytab.", give}}
	}
	if skew := v.ClientAhead.Abs(); skew > krb5.MaxSkew/5 {
		f := finding{api.FindingWarning, fmt.Sprintf("The clock of the last client of volume %s differed by %v, and Kerberos allows %v.", v.Name, skew.Round(time.Second), krb5.MaxSkew), synchronize}
		if skew > krb5.MaxSkew {
			f.status = api.FindingProblem
		}
		all = append(all, f)
	}
	var hosts []string
	for _, key := range v.Keys {
		hosts = appendNew(hosts, strings.ToLower(key.Host))
	}
	at := slices.IndexFunc(hosts, func(name string) bool {
		addrs, _ := r.LookupNetIP(ctx, "ip", name) // a name that does not resolve has none
		return slices.ContainsFunc(addrs, func(a netip.Addr) bool { return len(v.Addresses) == 0 || slices.Contains(v.Addresses, a.Unmap()) })
	})
	if at < 0 {
		return append(all, finding{api.FindingWarning, fmt.Sprintf("The keytab of volume %s is for %s, which does not resolve to the volume's address here.", v.Name, strings.Join(hosts, ", ")),
			"Clients must mount the name in the principal: add it to DNS."})
	}
	if reverse, ok := r.(reverseResolver); ok {
		for _, addr := range v.Addresses {
			names, _ := reverse.LookupAddr(ctx, addr.String()) // without a name, clients keep the one that they mount
			if len(names) > 0 && !slices.Contains(hosts, strings.ToLower(strings.TrimSuffix(names[0], "."))) {
				all = append(all, finding{api.FindingWarning, fmt.Sprintf("The address %v of volume %s resolves to %s, for which the keytab has no key.", addr, v.Name, strings.TrimSuffix(names[0], ".")),
					"Correct the reverse record, or set rdns = false in the clients' krb5.conf."})
			}
		}
	}
	return append(all, fine("Volume %s has a key for nfs/%s, and that name leads to it.", v.Name, hosts[at]))
}
