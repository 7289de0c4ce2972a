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

// Aim sets Address and Export for a volume of the given configuration. If Export is set already, it
// names the export to use. If the drill runs on a node, peer is that node's peer address, and Aim
// also sets From.
func (cfg *Config) Aim(ctx context.Context, all *config.Spec, v *config.VolumeSpec, peer string) error {
	if host, _, _ := net.SplitHostPort(peer); v.MountAddr().Addr().IsLoopback() && host != "" && host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return api.Errorf(http.StatusConflict, "the drill cannot follow volume %s, which listens on a loopback address: run `holdfast move %[1]s` while clients work, and see their wait in `holdfast events failovers`", v.Name)
	}
	var paths, plain []string
	for i := range v.Exports {
		paths = append(paths, v.Exports[i].Path)
		if !demandsProtection(&v.Exports[i]) {
			plain = append(plain, v.Exports[i].Path)
		}
	}
	switch {
	case len(paths) == 0:
		return api.Errorf(http.StatusConflict, "volume %s has no exports to mount: see `holdfast export add --help`", v.Name)
	case cfg.Export == "":
		cfg.Export = cmp.Or(v.NFS4Root, paths[0])
		reachable := slices.IndexFunc(plain, func(path string) bool { return v.NFS4Path(path) != "" })
		if !slices.Contains(plain, cfg.Export) && reachable >= 0 {
			cfg.Export = plain[reachable]
		}
	case !slices.Contains(paths, cfg.Export):
		return api.NotFound("export", cfg.Export, paths)
	}
	if slices.Contains(paths, cfg.Export) && !slices.Contains(plain, cfg.Export) {
		return api.Errorf(http.StatusConflict, "export %s demands Kerberos or TLS, but %s", cfg.Export, plainOnly)
	}
	cfg.Export = v.NFS4Path(cfg.Export)
	if cfg.Export == "" {
		return api.Errorf(http.StatusBadRequest, "the drill uses NFSv4, so choose an export within the volume's NFSv4 root, %s", v.NFS4Root)
	}
	to := v.MountAddr()
	cfg.Address = to.String()
	if peer == "" || v.Address.Kind != config.AddressIP {
		return nil
	}
	own, err := platform.Addrs(ctx)
	cfg.From = cmp.Or(clientNetworkAddr(all, own, v.FloatingMounts()[0].Prefix), peerAddr(peer, to.Addr()))
	return err
}

// plainOnly is the advice for an export that demands Kerberos or TLS.
const plainOnly = "the drill uses sec=sys without TLS: choose or add an export that admits this machine that way, and name it with --export"

// demandsProtection reports whether all of an export's clients need Kerberos or TLS.
func demandsProtection(e *config.Export) bool {
	for _, c := range e.Clients {
		o, _ := exportfs.ParseOptions(c.Options) // the cluster has validated them
		if _, ok := (exportfs.Rule{Security: o.Security}).For(rpc.AuthSys); ok && !o.Security.Refused.Has(exportfs.TransportPlain) {
			return false
		}
	}
	return len(e.Clients) > 0
}

// Moves returns the steps that move a volume to another node and, optionally, back.
func Moves(move func(ctx context.Context, to string) (api.TransferResult, error), to string, back bool) []Move {
	home := ""
	list := []Move{func(ctx context.Context) (string, string, error) {
		res, err := move(ctx, to)
		home = res.From
		return res.From, res.To, err
	}}
	if back {
		list = append(list, func(ctx context.Context) (string, string, error) {
			res, err := move(ctx, home)
			return res.From, res.To, err
		})
	}
	return list
}

// clientNetworkAddr returns the local address that is in the clients' network (the network of the
// volume's address), or the zero Addr if there is none. It skips floating addresses, because they
// can move to another node.
func clientNetworkAddr(spec *config.Spec, own []netip.Prefix, network netip.Prefix) netip.Addr {
	floating := map[netip.Addr]bool{}
	for i := range spec.Volumes {
		for _, m := range spec.Volumes[i].FloatingMounts() {
			floating[m.Prefix.Addr()] = true
		}
	}
	for _, p := range own {
		if network.Contains(p.Addr()) && !floating[p.Addr()] {
			return p.Addr()
		}
	}
	return netip.Addr{}
}

// peerAddr returns the IP address of a node's peer endpoint, or the zero Addr if its address family
// differs from the destination's.
func peerAddr(peer string, to netip.Addr) netip.Addr {
	a, err := netip.ParseAddrPort(peer)
	if err != nil || a.Addr().Is4() != to.Is4() {
		return netip.Addr{}
	}
	return a.Addr()
}
