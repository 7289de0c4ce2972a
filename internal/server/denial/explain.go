package denial

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/shell"
	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// anyExport stands for the path in the command for a client that has not said what it wants.
const anyExport = "EXPORT"

// Explain describes a refusal by the present rules of a volume. It returns false if they would not
// refuse the attempt any longer.
func (r *Record) Explain(volumeName string, table *export.Table) (api.RefusedClient, bool) {
	target, stillRefused := r.target(table)
	if !stillRefused {
		return api.RefusedClient{}, false
	}

	refused := api.RefusedClient{Address: r.Client.String(), Times: r.Times, Last: r.Last}
	var options []string
	if target == nil {
		refused.Reason = api.RefusedUnlisted
		refused.Text = "it is not in the client list of the export that it wants, whose path it has not sent"
		options = r.withPort(newcomerOptions(allClients(table.Exports())))
	} else {
		refused.Export = target.Path
		entry := table.Entry(target, r.Client)
		options = r.diagnose(target, entry, &refused)
		if outer, outerEntry := r.enclosingEntry(table, target); entry == nil && outerEntry != nil {
			// The options stay those that suit the nested export, which may be stricter on purpose.
			refused.Text += ", and the entry " + entryText(outerEntry) + " of " + outer.Path +
				" does not apply in a nested export"
		}
	}
	if refused.Reason == "" {
		return api.RefusedClient{}, false
	}

	// The new entry is for this address alone, so that no other client gains or loses anything.
	if parsed, err := exportfs.ParseOptions(options); err == nil {
		options = parsed.Strings()
	}
	path := anyExport
	if target != nil {
		path = target.Path
	}
	entry := refused.Address + ":" + strings.Join(options, ",")
	refused.Command = "holdfast export set " + volumeName + " " + shell.Quote(path) +
		" --add-client " + shell.Quote(entry)
	return refused, true
}

// target returns the export that the client wants, or nil if that is unknown. It returns false if
// the export is gone or has no files, or if an unknown one may admit the client by now.
func (r *Record) target(table *export.Table) (*exportfs.Export, bool) {
	exports := table.Exports()
	wanted := r.Export

	if wanted == 0 {
		port := uint16(1)
		if r.Unprivileged {
			port = firstUnprivilegedPort
		}
		if len(table.RulesFrom(netip.AddrPortFrom(r.Client, port))) > r.usable {
			return nil, false
		}

		listed := table.Rules(r.Client)
		switch {
		case r.usable == 0 && len(listed) > 0: // only its port keeps it out
			wanted = listed[0].Export
		case len(exports) == 1:
			return &exports[0], true
		default:
			return nil, len(exports) > 0
		}
	}

	i := slices.IndexFunc(exports, func(e exportfs.Export) bool { return exportfs.ID(e.Path) == wanted })
	if i < 0 {
		return nil, false
	}
	changesReferral := exports[i].Traits.Referral.IsSet() && r.Kind != volume.DeniedEntry
	return &exports[i], !changesReferral
}

// enclosingEntry returns the nearest export that target lies in, and the client's entry there.
// Either may be nil.
func (r *Record) enclosingEntry(table *export.Table, target *exportfs.Export) (*exportfs.Export, *exportfs.Client) {
	var outer *exportfs.Export
	exports := table.Exports()
	for i := range exports {
		other := &exports[i]
		if exportfs.IsBelow(target.Path, other.Path) && (outer == nil || len(other.Path) > len(outer.Path)) {
			outer = other
		}
	}

	if outer == nil {
		return nil, nil
	}
	return outer, table.Entry(outer, r.Client)
}

// diagnose fills in the reason why an export refuses the attempt, if it does, and returns options
// that would admit it. entry is the client's, or nil.
func (r *Record) diagnose(target *exportfs.Export, entry *exportfs.Client, refused *api.RefusedClient) []string {
	if entry == nil {
		refused.Reason = api.RefusedUnlisted
		refused.Rule = listText(target.Clients)
		refused.Text = "it is not in the export's client list"
		return r.withPort(newcomerOptions(target.Clients))
	}

	options := entry.Options.Strings()
	refused.Rule = entryText(entry)
	listed := entry.Options.Rule(0 /* export */)
	rule, flavorAccepted := listed.For(r.Flavor)
	transportAccepted := !listed.Security.Refused.Has(r.Transport)
	sec, xprtsec, _ := strings.Cut(exportfs.Describe(r.Flavor, r.Transport), ",")

	switch {
	case r.Unprivileged && !entry.Options.Insecure:
		refused.Reason = api.RefusedPort
		refused.Text = "its port is above 1023: mount with resvport, or allow that with insecure" +
			impersonationRisk(entry)
		return r.withPort(options)

	case !flavorAccepted || !transportAccepted:
		refused.Reason = api.RefusedSecurity
		refused.Text = "it uses " + sec + "," + xprtsec + ": mount with " + exportfs.Demands(listed) +
			", or demand less of it"
		if !flavorAccepted {
			demanded, _, _ := strings.Cut(exportfs.Demands(listed), ",")
			options = append(options, demanded+":"+strings.TrimPrefix(sec, "sec="))
			if r.Flavor == rpc.AuthSys {
				refused.Text += impersonationRisk(entry)
			}
		}
		if !transportAccepted {
			options = append(options, alsoTransport(listed, xprtsec))
		}
		return options

	case r.Kind == volume.DeniedChange && rule.ReadOnly:
		refused.Reason = api.RefusedReadOnly
		refused.Text = "it has tried to write, but may only read"
		return append(forFlavor(entry, options, sec), "rw")

	case r.Kind == volume.DeniedRootChange && rule.Squash != exportfs.SquashNone:
		refused.Reason = api.RefusedRootSquash
		refused.Text = "a write by root was denied, because root acts as user " +
			strconv.FormatUint(uint64(rule.AnonUID), 10) + ": write as the files' owner, or trust its root"
		if rule.Squash == exportfs.SquashAll {
			refused.Text += ". All of its other users would then act as themselves too"
		}
		return append(forFlavor(entry, options, sec), "no_all_squash", "no_root_squash")
	}
	return nil
}

// impersonationRisk says what it costs to trust an address with less proof. Any user there can
// cause the refusal, so the advice must not seem routine.
func impersonationRisk(entry *exportfs.Client) string {
	if entry.Options.Squash == exportfs.SquashNone {
		return ", which lets any user of that machine act as root"
	}
	return ", which lets the users of that machine act as each other"
}

// alsoTransport returns the option that accepts the transports of a rule and one more, which is
// given as such an option too.
func alsoTransport(rule exportfs.Rule, xprtsec string) string {
	for transport := exportfs.TransportPlain; transport <= exportfs.TransportMutualTLS; transport++ {
		if !rule.Security.Refused.Has(transport) {
			_, name, _ := strings.Cut(exportfs.Describe(rpc.AuthSys, transport), "xprtsec=")
			xprtsec += ":" + name
		}
	}
	return xprtsec
}

// allClients returns the entries of all exports.
func allClients(exports []exportfs.Export) (clients []exportfs.Client) {
	for i := range exports {
		clients = append(clients, exports[i].Clients...)
	}
	return clients
}

// forFlavor prepares an entry's options so that the rights which follow apply to the flavor of sec.
func forFlavor(entry *exportfs.Client, options []string, sec string) []string {
	if len(entry.Options.Security.Flavors()) > 1 {
		return append(options, sec)
	}
	return options
}

// withPort adds the option that the client's port needs, if any.
func (r *Record) withPort(options []string) []string {
	if r.Unprivileged {
		return append(options, "insecure")
	}
	return options
}

// newcomerOptions returns the options for another client of an export. It may write only if all
// present clients may, and its root is squashed.
func newcomerOptions(clients []exportfs.Client) []string {
	var options []string
	unprotected := func(c exportfs.Client) bool { return c.Options.AdmitsUnprotected() }
	if len(clients) > 0 && !slices.ContainsFunc(clients, unprotected) {
		options = strings.Split(exportfs.Demands(clients[0].Options.Rule(0 /* export */)), ",")
	}

	if len(clients) > 0 && !slices.ContainsFunc(clients, func(c exportfs.Client) bool { return c.Options.ReadOnly }) {
		options = append(options, "rw")
	}
	if slices.ContainsFunc(clients, func(c exportfs.Client) bool { return c.Options.NoSnapshotDir }) {
		options = append(options, "no_snapdir")
	}

	squashesAll := func(c exportfs.Client) bool { return c.Options.Squash == exportfs.SquashAll }
	if len(clients) > 0 && !slices.ContainsFunc(clients, func(c exportfs.Client) bool { return !squashesAll(c) }) {
		first := clients[0].Options
		options = append(options, "all_squash",
			"anonuid="+strconv.FormatUint(uint64(first.AnonUID), 10),
			"anongid="+strconv.FormatUint(uint64(first.AnonGID), 10))
	}
	return options
}

func entryText(entry *exportfs.Client) string {
	return entry.Match.String() + ":" + strings.Join(entry.Options.Strings(), ",")
}

// listText names the first entries of a client list.
func listText(clients []exportfs.Client) string {
	const maxNamed = 4

	var names []string
	for _, entry := range clients[:min(len(clients), maxNamed)] {
		names = append(names, abridge.Name(entry.Match.String()))
	}
	if more := len(clients) - len(names); more > 0 {
		names = append(names, strconv.Itoa(more)+" more")
	}
	if names == nil {
		return "no clients"
	}
	return "only " + api.List(names)
}
