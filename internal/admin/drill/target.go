package drill

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// SetTarget sets cfg.Address and cfg.Export for a drill of volume. spec is the cluster's whole
// configuration. If cfg.Export is set already, it names the export to use. peer is the peer address
// of the node on which the drill runs, or "" elsewhere. On a node, SetTarget also sets cfg.From if
// the volume has a floating address.
func (cfg *Config) SetTarget(ctx context.Context, spec *config.Spec, volume *config.VolumeSpec, peer string) error {
	peerHost, _, _ := net.SplitHostPort(peer) // empty if the drill does not run on a node
	peerOnNetwork := peerHost != "" && peerHost != "localhost" && !net.ParseIP(peerHost).IsLoopback()
	// A loopback address leads only to this machine, but the volume would move to another.
	if volume.MountAddr().Addr().IsLoopback() && peerOnNetwork {
		return api.Errorf(http.StatusConflict,
			"the drill cannot follow volume %s, which listens on a loopback address: "+
				"run `holdfast move %[1]s` while clients work, and see their wait in `holdfast events failovers`",
			volume.Name)
	}

	if err := cfg.chooseExport(volume); err != nil {
		return err
	}
	cfg.Volume = volume.Name
	cfg.NFS4Root = volume.NFS4Root

	server := volume.MountAddr()
	cfg.Address = server.String()
	runsOnNode := peer != ""
	addressFloats := volume.Address.Kind == config.AddressIP
	if !runsOnNode || !addressFloats {
		return nil
	}

	// Left to itself, the kernel would connect from the floating address, which is about to move.
	own, err := platform.Addrs(ctx)
	clientNetwork := volume.FloatingMounts()[0].Prefix
	cfg.From = clientNetworkAddr(spec, own, clientNetwork)
	if !cfg.From.IsValid() {
		cfg.From = peerAddr(peer, server.Addr())
	}
	return err
}

// chooseExport replaces the export's path in cfg.Export with the path that NFSv4 clients mount. If
// cfg.Export is empty, chooseExport first picks an export, and prefers a plain one, which needs
// neither Kerberos nor TLS.
func (cfg *Config) chooseExport(volume *config.VolumeSpec) error {
	var paths, plain []string
	for i := range volume.Exports {
		paths = append(paths, volume.Exports[i].Path)
		if !demandsProtection(&volume.Exports[i]) {
			plain = append(plain, volume.Exports[i].Path)
		}
	}

	switch {
	case len(paths) == 0:
		return api.Errorf(http.StatusConflict, "volume %s has no exports to mount: see `holdfast export add --help`",
			volume.Name)
	case cfg.Export == "":
		cfg.Export = defaultExport(volume, plain)
		if export := volume.Export(cfg.Export); export != nil {
			cfg.chosenClients = export.Clients
		}
	case !slices.Contains(paths, cfg.Export):
		return api.NotFound("export", cfg.Export, paths)
	}

	// The NFSv4 root need not be an export itself, and is then in neither list.
	protected := slices.Contains(paths, cfg.Export) && !slices.Contains(plain, cfg.Export)
	if protected {
		return api.Errorf(http.StatusConflict, "export %s demands Kerberos or TLS, but %s", cfg.Export, plainOnlyAdvice)
	}

	cfg.Export = volume.NFS4Path(cfg.Export)
	if cfg.Export == "" {
		return api.Errorf(http.StatusBadRequest,
			"the drill uses NFSv4, so choose an export within the volume's NFSv4 root, %s", volume.NFS4Root)
	}
	return nil
}

// defaultExport returns the NFSv4 root or, without one, the first export. plain lists the exports
// that need neither Kerberos nor TLS. If the first choice is not among them, defaultExport prefers
// the first of them that NFSv4 can reach.
func defaultExport(volume *config.VolumeSpec, plain []string) string {
	first := cmp.Or(volume.NFS4Root, volume.Exports[0].Path)
	if slices.Contains(plain, first) {
		return first
	}

	for _, path := range plain {
		withinRoot := volume.NFS4Path(path) != ""
		if withinRoot {
			return path
		}
	}
	return first
}

// plainOnlyAdvice is the advice for an export that demands Kerberos or TLS.
const plainOnlyAdvice = "the drill uses sec=sys without TLS: choose or add an export that admits this " +
	"machine that way, " +
	"and name it with --export"

// demandsProtection reports whether all of an export's clients need Kerberos or TLS.
func demandsProtection(export *config.Export) bool {
	for _, client := range export.Clients {
		options, _ := exportfs.ParseOptions(client.Options) // the cluster has validated them
		rule := exportfs.Rule{Security: options.Security}
		_, admitsSys := rule.For(rpc.AuthSys)
		if admitsSys && !options.Security.Refused.Has(exportfs.TransportPlain) {
			return false
		}
	}

	// An export without clients admits none, but not for want of protection.
	return len(export.Clients) > 0
}

// Moves returns the steps that move a volume to another node and, optionally, back.
func Moves(move func(ctx context.Context, to string) (api.TransferResult, error), to string, back bool) []Move {
	var home string // known once the volume has moved away
	moveAway := func(ctx context.Context) (string, string, error) {
		result, err := move(ctx, to)
		home = result.From
		return result.From, result.To, err
	}
	moveBack := func(ctx context.Context) (string, string, error) {
		result, err := move(ctx, home)
		return result.From, result.To, err
	}

	if back {
		return []Move{moveAway, moveBack}
	}
	return []Move{moveAway}
}

// clientNetworkAddr returns the local address that is in the clients' network (the network of the
// volume's address), or the zero Addr if there is none. It skips floating addresses, because they
// can move to another node.
func clientNetworkAddr(spec *config.Spec, own []netip.Prefix, network netip.Prefix) netip.Addr {
	floating := map[netip.Addr]bool{}
	for i := range spec.Volumes {
		for _, mount := range spec.Volumes[i].FloatingMounts() {
			floating[mount.Prefix.Addr()] = true
		}
	}

	for _, prefix := range own {
		if network.Contains(prefix.Addr()) && !floating[prefix.Addr()] {
			return prefix.Addr()
		}
	}
	return netip.Addr{}
}

// peerAddr returns the IP address of a node's peer endpoint, or the zero Addr if its address family
// differs from the destination's.
func peerAddr(peer string, to netip.Addr) netip.Addr {
	endpoint, err := netip.ParseAddrPort(peer)
	if err != nil || endpoint.Addr().Is4() != to.Is4() {
		return netip.Addr{}
	}
	return endpoint.Addr()
}
