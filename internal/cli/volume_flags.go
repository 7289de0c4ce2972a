package cli

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
)

// volumeFlags are the flags that configure a volume.
type volumeFlags struct {
	settings           settingFlags[config.VolumeSpec]
	addresses, devices []string
	agent              string

	// These apply only to a new volume.
	export  string
	clients []string
}

// placeFlags names the settings that choose where a new volume is stored and served. `volume adopt`
// offers only these; `volume set` can change the others afterward.
var placeFlags = []string{"group", "disk", "listen", "node-port", "reserve"}

// register adds the flags for the address, and for the named settings or else for all.
func (f *volumeFlags) register(o *options, cmd *cobra.Command, only ...string) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.addresses, "address", nil,
		"address that clients mount, as `IP/LENGTH`, such as 10.0.0.50/24. It moves with the volume. "+
			"Can be repeated, for several networks or for IPv4 and IPv6")
	flags.StringSliceVar(&f.devices, "device", nil,
		"network `device` for the address (default: the one in that network); with several addresses, "+
			"list the devices in the same order")
	flags.StringVar(&f.agent, "agent", "",
		"resource agent that directs clients to the serving node in a cloud, as `'PROVIDER:AGENT [NAME=VALUE...]'`, "+
			"or '' for none; needs holdfast-groups.service")
	f.settings.register(o, cmd, only...)
}

// clientFlag adds --client, for entries of an export's client list. Its values are collected in
// clients, and usage is its help.
func clientFlag(cmd *cobra.Command, clients *[]string, usage string) {
	cmd.Flags().StringArrayVar(clients, "client", nil, usage)
	synonym(cmd, "clients", "client")
}

// synonym makes cmd accept other as an alternative name for the existing flag name.
func synonym(cmd *cobra.Command, other, name string) {
	before := cmd.Flags().GetNormalizeFunc()
	cmd.Flags().SetNormalizeFunc(func(flags *pflag.FlagSet, s string) pflag.NormalizedName {
		if s == other {
			s = name
		}
		return before(flags, s)
	})
}

// apply updates spec from the given flags and validates it.
func (f *volumeFlags) apply(cmd *cobra.Command, spec *config.VolumeSpec) error {
	given := cmd.Flags().Changed
	if err := f.applyAddress(cmd, spec); err != nil {
		return err
	}

	f.settings.apply(spec)
	if strings.HasPrefix(spec.Listen, ":") {
		spec.Listen = "0.0.0.0" + spec.Listen
	}
	placed := spec.Group != "" || len(spec.Nodes) > 0
	if placed && !given("copies") {
		spec.Copies = 0 // Complete derives it
	}

	if len(f.clients) > 0 && f.export == "" {
		return usagef("--client applies to an export: specify the export with --export")
	}
	if f.export != "" {
		export := config.NewExport(cleanPath(f.export))
		var err error
		if export.Clients, err = parseClients(cmd, "client", f.clients); err != nil {
			return err
		}
		if len(export.Clients) == 0 {
			return usagef("--export: specify which clients may use it, for example with --client 'NETWORK:rw'")
		}
		spec.Exports = append(spec.Exports, export)
	}

	spec.Complete()
	return checkVolume(spec)
}

// applyAddress updates the volume's client addresses from the flags.
func (f *volumeFlags) applyAddress(cmd *cobra.Command, spec *config.VolumeSpec) error {
	given := cmd.Flags().Changed
	fresh := spec.Address.Kind == "" // the volume is being created
	switch {
	case given("address"):
		// An existing volume keeps its port at the new address. A new one has no port yet.
		port := spec.MountAddr().Port()
		if err := setAddresses(&spec.Address, words(f.addresses)); err != nil {
			return err
		}
		if port != 0 {
			spec.Listen = netip.AddrPortFrom(netip.Prefix(spec.Address.IP).Addr(), port).String()
		}
	case given("listen") && fresh:
		spec.Address.Kind = config.AddressListen
	case fresh:
		return usagef(
			"specify the address that clients mount with --address IP/LENGTH: an unused address, such as 10.0.0.50/24")
	}

	if given("device") {
		if err := setDevices(&spec.Address, f.devices); err != nil {
			return err
		}
	}
	if given("agent") {
		spec.Address.Agent = ""
		spec.Address.With = nil
		if fields := strings.Fields(f.agent); len(fields) > 0 {
			spec.Address.Agent = fields[0]
			spec.Address.With = fields[1:]
		}
	}

	// The kind of a floating address depends on whether it now has an agent.
	if a := &spec.Address; a.Floats() {
		a.Kind = config.AddressIP
		if a.Agent != "" {
			a.Kind = config.AddressAgent
		}
	}
	return nil
}

// setAddresses replaces a volume's addresses with the addresses in texts. An address that the
// volume already had keeps its network device.
func setAddresses(address *config.Address, texts []string) error {
	if len(texts) == 0 {
		return usagef("--address: specify the address that clients mount, such as 10.0.0.50/24")
	}

	all := make([]config.ExtraAddress, len(texts))
	had := address.All()
	all[0].Device = address.Device // a new first address takes the device of the old one
	for i, text := range texts {
		if err := all[i].IP.UnmarshalText([]byte(text)); err != nil {
			return usagef("--address: %v", err)
		}
		if at := slices.IndexFunc(had, func(m config.ExtraAddress) bool { return m.IP == all[i].IP }); at >= 0 {
			all[i].Device = had[at].Device
		}
	}

	address.Kind = config.AddressIP
	address.IP = all[0].IP
	address.Device = all[0].Device
	address.Also = nil
	if len(all) > 1 {
		address.Also = all[1:]
	}
	return nil
}

// setDevices assigns devices to a volume's addresses, in order. Addresses beyond the end of the
// list keep their devices.
func setDevices(address *config.Address, devices []string) error {
	if len(devices) == 0 {
		// An empty --device clears the device of the first address.
		devices = []string{""}
	}
	if len(devices) > 1+len(address.Also) {
		return usagef("--device: there are %d devices for %s",
			len(devices), count(1+len(address.Also), "address", "addresses"))
	}

	address.Device = devices[0]
	address.Also = slices.Clone(address.Also)
	for i, device := range devices[1:] {
		address.Also[i].Device = device
	}
	return nil
}

// checkVolume validates a volume that was built from flags.
func checkVolume(spec *config.VolumeSpec) error {
	alone := config.Spec{Volumes: []config.VolumeSpec{*spec}}
	return volumeUsageError(spec.Name, alone.Validate())
}

// volumeUsageError converts validation errors into a usage error, for a single volume that was
// specified with flags rather than in a file.
func volumeUsageError(name string, err error) error {
	if errs, ok := errors.AsType[config.Errors](err); ok {
		for _, e := range errs {
			// Drop the volumes[0] prefix, which is meaningless without a file.
			e.Key = strings.TrimPrefix(strings.TrimPrefix(e.Key, "volumes[0]"), ".")
		}
		return withCode(ExitUsage, fmt.Errorf("volume %s: %w", name, errs))
	}
	return withCode(ExitUsage, err)
}

// words trims the white space from each string, and drops those that are then empty.
func words(list []string) []string {
	var all []string
	for _, w := range list {
		w = strings.TrimSpace(w)
		if w != "" {
			all = append(all, w)
		}
	}
	return all
}

// parseSize parses a size or "none".
func parseSize(text string, to *config.Size) error {
	if text == "none" {
		*to = 0
		return nil
	}

	text, err := config.SpellSize(text)
	if err != nil {
		return err
	}
	return to.UnmarshalText([]byte(text))
}

// parseClients parses texts, the values of the named flag, as entries of a client list. It drops
// each option that has no effect, and prints a note about it.
func parseClients(cmd *cobra.Command, flag string, texts []string) ([]config.Client, error) {
	clients := []config.Client{}
	for _, text := range texts {
		entry, err := config.ParseClient(text)
		if err != nil {
			return nil, usagef("--%s %s: %v", flag, text, err)
		}

		var notes []string
		entry.Options, notes = exportfs.DropIgnored(entry.Options)
		for _, note := range notes {
			fmt.Fprintln(cmd.ErrOrStderr(), note)
		}
		clients = append(clients, entry)
	}
	return clients, nil
}

// clientText formats a client in the syntax of config.ParseClient.
func clientText(c config.Client) string {
	if len(c.Options) == 0 {
		return c.Match
	}
	return c.Match + ":" + strings.Join(c.Options, ",")
}

func clientList(clients []config.Client) string {
	var all []string
	for _, c := range clients {
		all = append(all, clientText(c))
	}
	return strings.Join(all, "  ")
}
