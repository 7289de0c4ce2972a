// Package cli holds the commands of holdfast-csi.
package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/netip"

	"github.com/spf13/cobra"

	"holdfast/csi/internal/backend"
	"holdfast/csi/internal/driver"
	"holdfast/csi/internal/relay"
)

// The exit codes other than 0.
const (
	exitFailed = 1
	exitUsage  = 2
)

// options holds the flags of all commands.
type options struct {
	server  driver.Server
	cluster backend.Config
	port    uint16
	log     *slog.Logger
	// valid is set once the command line has been accepted.
	valid bool
}

// Main runs a command until ctx is done, and returns its exit code.
func Main(ctx context.Context, version string, args []string, out, errOut io.Writer) int {
	opts := &options{log: slog.New(slog.NewJSONHandler(errOut, nil))}
	opts.server = driver.Server{Version: version, Log: opts.log}

	root := &cobra.Command{
		Use:   "holdfast-csi",
		Short: "The CSI driver for Holdfast",
		Long: `Provide Kubernetes claims as exports of one Holdfast volume. The Helm chart runs these commands.

Exit code: 0 after a signal, 2 if the command line or a file is invalid, 1 otherwise.`,
		Example:       "  helm install holdfast deploy/helm/holdfast --set image.registry=registry.example.com/storage",
		Version:       version,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.AddCommand(newController(opts), newNode(opts), newRelay(opts))
	for _, command := range append(root.Commands(), root) {
		command.Long = cmp.Or(command.Long, command.Short) + "\n\nManual: holdfast help clouds/helm-chart#the-parts"
	}
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(errOut)

	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	fmt.Fprintln(errOut, "holdfast-csi:", err)
	if opts.valid {
		return exitFailed
	}
	return exitUsage
}

func newController(opts *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "controller",
		Short: "Create, expand, snapshot and delete claims",
		Example: "  holdfast-csi controller --nodes 10.0.0.11,10.0.0.12,10.0.0.13 --volume main --token-file token " +
			"--ca-file ca.crt",
		Args: cobra.NoArgs,
		RunE: opts.withCluster(func(ctx context.Context, cluster *backend.Cluster) error {
			opts.server.Controller = driver.NewController(cluster)
			return opts.server.Serve(ctx)
		}),
	}

	opts.serverFlags(cmd)
	opts.clusterFlags(cmd)
	return cmd
}

func newNode(opts *options) *cobra.Command {
	var id string
	cmd := &cobra.Command{
		Use:     "node",
		Short:   "Mount claims on this machine, through its relay",
		Example: "  holdfast-csi node --node-id worker1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			opts.valid = true // Later errors are failures, not mistakes in the command line.
			opts.server.Node = driver.NewNode(id, opts.relay(), driver.Kernel{})
			return opts.server.Serve(cmd.Context())
		},
	}

	cmd.Flags().StringVar(&id, "node-id", "", "`name` of this machine in Kubernetes")
	require(cmd, "node-id")
	opts.serverFlags(cmd)
	opts.relayFlag(cmd)
	return cmd
}

func newRelay(opts *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "relay",
		Short: "Connect this machine's mounts to the volume's leader",
		Long: `Accept this machine's NFS connections on the loopback address, and carry them to the volume's leader
over TLS. After SIGTERM, the relay continues until another has started or nothing is mounted.`,
		Example: "  holdfast-csi relay --nodes 10.0.0.11,10.0.0.12,10.0.0.13 --volume main --token-file token " +
			"--ca-file ca.crt",
		Args: cobra.NoArgs,
		RunE: opts.withCluster(func(ctx context.Context, cluster *backend.Cluster) error {
			return relay.New(cluster.Tunnels(), opts.log).Run(ctx, opts.relay())
		}),
	}

	opts.clusterFlags(cmd)
	opts.relayFlag(cmd)
	return cmd
}

// withCluster returns a cobra RunE that opens the cluster and passes it to run.
func (o *options) withCluster(run func(context.Context, *backend.Cluster) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) error {
		cluster, err := backend.Open(o.cluster)
		if err != nil {
			return err
		}
		defer cluster.Close()

		o.valid = true // Later errors are failures, not mistakes in the command line.
		return run(cmd.Context(), cluster)
	}
}

func (o *options) serverFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.server.Socket, "socket", "/csi/csi.sock", "`path` of the socket for CSI calls")
	cmd.Flags().StringVar(&o.server.Name, "driver-name", "csi.holdfast", "`name` of the driver in StorageClasses")
}

func (o *options) clusterFlags(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&o.cluster.Nodes, "nodes", nil, "all data nodes, each as `HOST[:PORT]` of its web page")
	cmd.Flags().StringVar(&o.cluster.Volume, "volume", "", "`name` of the volume that holds the claims")
	cmd.Flags().StringVar(&o.cluster.TokenFile, "token-file", "",
		"`file` with the token of a provisioner for that volume")
	cmd.Flags().StringVar(&o.cluster.CAFile, "ca-file", "", "`file` with the authority of the web page's certificate")
	require(cmd, "nodes", "volume", "token-file", "ca-file")
}

func (o *options) relayFlag(cmd *cobra.Command) {
	cmd.Flags().Uint16Var(&o.port, "relay-port", relay.DefaultPort, "`port` of the relay on 127.0.0.1")
}

func (o *options) relay() netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), o.port)
}

func require(cmd *cobra.Command, flags ...string) {
	for _, name := range flags {
		_ = cmd.MarkFlagRequired(name) // This fails only for a nonexistent flag.
	}
}
