package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/internal/admin/api"
	"holdfast/internal/cli/drill"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// drillOutput is the machine-readable output of `drill`.
type drillOutput struct {
	Volume string `json:"volume"`
	drill.Result
	OK bool `json:"ok"`
}

func newDrill(o *options) *cobra.Command {
	var cfg drill.Config
	var to string
	var back bool
	cmd := &cobra.Command{
		Use:   "drill [VOLUME]",
		Short: "Test a failover and measure the outage",
		Long: `Move a volume to another node and measure the effect on clients. The command connects to an export
as an NFS client, writes to a file continuously and holds a lock while it moves the volume. Then it
reads back all acknowledged writes and tests the lock. The outage is the longest time between two
acknowledged writes.

This is a real failover: all clients of the volume see the same outage. The command writes a small
file to the export and removes it at the end.

The export must allow this machine to write. On a node, the command uses the node's address in the
client network. You need root, unless the export has the option "insecure". Nothing is mounted on
this machine.

Exit code: 0 if nothing failed, 1 otherwise.`,
		Example: `  holdfast drill main --back          # there and back again
  holdfast drill main --to b --export /data
  holdfast drill main -o json | jq '.outages[].outage_ms'`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			if err := o.resolveMount(cmd, volume, &cfg); err != nil {
				return err
			}
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			cfg.Moves = moves(c, volume, to, back)
			p := o.progress()
			cfg.Note = p.say
			res, err := drill.Run(cmd.Context(), cfg)
			p.end()
			if err != nil {
				return err
			}
			if err := o.print(drillOutput{volume, res, res.OK()}, func() error { printDrill(o, res); return nil }); err != nil {
				return err
			}
			if !res.OK() {
				return fmt.Errorf("the drill of volume %s failed: a client must never notice more than a pause", volume)
			}
			return nil
		}),
	}
	cmd.Flags().StringVar(&cfg.Export, "export", "", "`path` of the export to write to (default: the first export)")
	cmd.Flags().StringVar(&to, "to", "", "`node` to move to (default: the best candidate)")
	cmd.Flags().BoolVar(&back, "back", false, "move the volume back at the end, and measure that move too")
	durationVar(cmd.Flags(), &cfg.SteadyTime, "calm", 0, time.Millisecond, time.Hour, "how long to write before and after each move (default 2s)")
	o.completeFlag(cmd, "to", dataNodeNames)
	o.completeFlag(cmd, "export", exportPaths)
	return cmd
}

// resolveMount sets the export, server address and source address in cfg.
func (o *options) resolveMount(cmd *cobra.Command, volume string, cfg *drill.Config) error {
	all, err := ask(cmd, o, o.config)
	if err != nil {
		return err
	}
	v, err := volumeOf(all, volume)
	switch {
	case err != nil:
		return err
	case len(v.Exports) == 0:
		return fmt.Errorf("volume %s has no exports to mount: see `holdfast export add --help`", volume)
	case cfg.Export == "":
		cfg.Export = cmp.Or(v.NFS4Root, v.Exports[0].Path)
	case exportAt(v, cfg.Export) == nil:
		return api.NotFound("export", cfg.Export, paths(v))
	}
	if cfg.Export = v.NFS4Path(cfg.Export); cfg.Export == "" {
		return usagef("--export: the drill uses NFSv4, so choose an export within the volume's NFSv4 root, %s", v.NFS4Root)
	}
	to := v.MountAddr()
	cfg.Address = to.String()
	if o.node == "" && v.Address.Kind == config.AddressIP {
		// The command is running on a node.
		status, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Status, error) { return c.Status(ctx, true) })
		if err != nil {
			return err
		}
		own, err := address.Own()
		if err != nil {
			return err
		}
		cfg.From = clientNetworkAddr(&all.Spec, own, v.FloatingMounts()[0].Prefix)
		if n := status.NodeNamed(status.Node); n != nil && !cfg.From.IsValid() {
			cfg.From = peerAddr(n.Peer, to.Addr())
		}
	}
	return nil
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

// moves returns the steps that move a volume to another node and, optionally, back.
func moves(c *client.Client, volume, to string, back bool) []drill.Move {
	home := ""
	list := []drill.Move{func(ctx context.Context) (string, string, error) {
		res, err := c.MoveVolume(ctx, volume, to)
		home = res.From
		return res.From, res.To, err
	}}
	if back {
		list = append(list, func(ctx context.Context) (string, string, error) {
			res, err := c.MoveVolume(ctx, volume, home)
			return res.From, res.To, err
		})
	}
	return list
}

func printDrill(o *options, res drill.Result) {
	p := o.painter()
	for _, x := range res.Outages {
		fmt.Fprintf(o.out, "%s -> %s: the client waited %.0f ms (the move took %.0f ms)\n", x.From, x.To, x.OutageMS, x.MoveMS)
	}
	fmt.Fprintf(o.out, "%d writes of 4 KiB to %s:%s acknowledged, typically in %.1f ms; %s\n",
		res.Writes, res.Address, res.Export, res.TypicalMS, count(int(res.Reconnects), "reconnection", "reconnections"))
	for _, f := range res.Failures {
		fmt.Fprintln(o.out, p.paint(bad, "FAILED: ")+f)
	}
	if res.OK() {
		fmt.Fprintln(o.out, p.paint(good, "nothing was lost: every acknowledged write was read back, and the lock was held throughout"))
	}
}
