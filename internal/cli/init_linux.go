package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/identity"
)

// newNodeFlags are the flags that init and join share.
type newNodeFlags struct {
	name, peer, zone string
	noStart          bool
}

func (f *newNodeFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.name, "name", "", "`name` of this node (default: the host's name)")
	cmd.Flags().StringVar(&f.peer, "peer", "",
		"`host:port` at which other nodes reach this machine (default: this machine's address and the node's port)")
	cmd.Flags().StringVar(&f.zone, "zone", "",
		"`zone` of this node: machines that can fail together, such as a rack; copies are spread over zones")
	cmd.Flags().BoolVar(&f.noStart, "no-start", false, "do not start the service")
}

// tickFlag adds the flag that sets the timing of a new cluster.
func tickFlag(cmd *cobra.Command, t *config.Timing) {
	durationVar(cmd.Flags(), (*time.Duration)(&t.Tick), "tick", 0, 0, time.Minute,
		"shortest interval between heartbeats (default 20ms); the nodes lengthen it by themselves when needed")
}

func newInit(host *machine) *cobra.Command {
	var flags newNodeFlags
	opts := join.Options{}

	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a cluster with this machine as its first node",
		Long: `Create a cluster with its own certificate authority, and make this machine its first node. One node
is enough to start with. Volumes get copies on other nodes as they join.

Snapshots and backups are scheduled in this machine's time zone, or in the one that $TZ names. The key
time_zone of the cluster file changes it later.

If holdfast.service is installed, the command starts it and waits for the node to respond.

Exit code: 0 if the cluster exists and the node, if started, responds; 2 if the command line is
wrong; 1 otherwise.`,
		Example: `  holdfast init --cluster office
  holdfast init --cluster office --name a --peer 10.0.0.11:7420 --zone rack1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			opts.Data = host.o.dataDir()
			opts.Name = flags.name
			opts.Peer = host.peer(flags.peer)
			opts.Zone = flags.zone
			opts.Release = host.o.release
			opts.TimeZone = calendar.MachineZone()
			if err := opts.Timing.Validate(); err != nil {
				return withCode(ExitUsage, err)
			}
			if err := host.checkPeer(cmd.Context(), &flags); err != nil {
				return err
			}
			if err := host.refuseExposedKeys(); err != nil {
				return err
			}

			id, err := join.Init(cmd.Context(), opts)
			if err != nil {
				return err
			}

			host.o.sayf("cluster %s was created; this machine is its first node, %s, reachable at %s",
				id.ClusterName, id.Name, id.PeerAddress)
			if opts.TimeZone != "" {
				host.o.sayf("its schedules follow this machine's time zone, %s", opts.TimeZone)
			}
			next := []string{
				"add other machines:  holdfast node add" + host.dataFlag() +
					"   (prints the command to run there; three nodes, or two and a witness, " +
					"survive the loss of any one)",
				"create a volume:     holdfast volume add main --address IP/LENGTH --export /data --mode 0777 " +
					"--client 'NETWORK:rw'" + host.dataFlag(),
			}
			return host.startNode(cmd, id, &flags, next)
		},
	}

	flags.register(cmd)
	cmd.Flags().StringVar(&opts.Cluster, "cluster", "", "`name` of the cluster (default: holdfast)")
	tickFlag(cmd, &opts.Timing)
	return cmd
}

func newJoin(host *machine) *cobra.Command {
	var flags newNodeFlags
	var token string
	var witness bool

	cmd := &cobra.Command{
		Use:   "join ADDRESS --token TOKEN",
		Short: "Add this machine to a cluster",
		Long: `Make this machine a node of a cluster. ADDRESS is any node of that cluster. To get a token, run
` + "`holdfast node add`" + ` on a data node. The token determines whether this machine becomes a data node or a
witness, and identifies the cluster so that no other machine can impersonate it.

If holdfast.service is installed, the command starts it and waits for the node to respond.

On a running node, a token from ` + "`holdfast node readmit`" + ` gives that node new keys.

Command arguments are visible to all users of a machine. To keep the token secret, use --token FILE,
or --token - for standard input.

Exit code: 0 if this machine is a node and, if started, responds; 2 if the command line is wrong; 1
otherwise.`,
		Example: `  holdfast join 10.0.0.11:7420 --token hf1-...
  holdfast join a.example.com --token - --name b --zone rack2 < token
  holdfast join 10.0.0.11 --token /run/token --witness`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			secret, err := host.readToken(token)
			if err != nil {
				return err
			}

			if member := host.runningMember(cmd.Context()); member != nil {
				request := peerapi.ReturnRequest{Address: args[0], Token: secret}
				return host.returnToCluster(cmd.Context(), member, request)
			}

			opts := join.Options{
				Data:    host.o.dataDir(),
				Name:    flags.name,
				Peer:    host.peer(flags.peer),
				Zone:    flags.zone,
				Release: host.o.release,
			}
			if witness {
				opts.Role = cluster.RoleWitness
			}
			if err := host.checkPeer(cmd.Context(), &flags); err != nil {
				return err
			}
			if err := host.refuseExposedKeys(); err != nil {
				return err
			}

			enter := func(ctx context.Context) (*identity.Identity, error) {
				return join.Join(ctx, config.WithPort(args[0]), secret, opts)
			}
			id, err := withProgress(cmd.Context(), host.o, "asking the cluster to admit this machine", enter)
			if err != nil {
				return err
			}

			host.o.sayf("this machine is node %s of cluster %s, a %s node, reachable at %s",
				id.Name, id.ClusterName, id.Role, id.PeerAddress)
			return host.startNode(cmd, id, &flags, nil /* next */)
		},
	}

	cmd.Flags().StringVar(&token, "token", "", "the `token`, a file that holds it, or - for standard input")
	cmd.Flags().BoolVar(&witness, "witness", false, "join only if the token is for a witness")
	flags.register(cmd)
	return cmd
}

// refuseExposedKeys fails if the clients of the kernel's NFS server could read the keys of a new
// node, with which they could act as the cluster's administrators.
func (m *machine) refuseExposedKeys() error {
	dir := m.o.dataDir()
	if _, err := identity.Load(identity.Dir(dir)); err == nil {
		return nil // the node has its keys already
	}

	owner := os.Geteuid()
	if info, err := os.Stat(dir); err == nil {
		owner, _, _ = ownerOf(info)
	}
	exports := knfsd.Exposing(dir, uint32(owner))
	if len(exports) == 0 {
		return nil
	}
	return fmt.Errorf("nothing was done: the kernel's NFS server exports %s from the file system that has %s, "+
		"so its clients could read the cluster's keys. Give the data directory a file system of its own, or "+
		"turn that server off permanently "+
		"(see `holdfast help migration/migrate-an-nfs-server#protect-the-clusters-keys`)",
		api.List(exports), dir)
}

// runningMember returns the identity of the node that runs on this machine, or nil if none does.
func (m *machine) runningMember(ctx context.Context) *identity.Identity {
	id, err := identity.Load(identity.Dir(m.o.dataDir()))
	if err != nil {
		return nil
	}

	if _, err := m.state(ctx); err != nil {
		return nil
	}
	return id
}

// returnToCluster has the node on this machine fetch new keys. The node writes them itself, because
// root must not write to a directory that the service controls.
func (m *machine) returnToCluster(ctx context.Context, id *identity.Identity, request peerapi.ReturnRequest) error {
	node := m.internalClient()
	defer node.Close()

	fetch := func(ctx context.Context) (api.None, error) { return peerapi.OpReturn.Call(ctx, node.Conn, request) }
	if _, err := withProgress(ctx, m.o, "asking the cluster to readmit this node", fetch); err != nil {
		return err
	}
	return m.o.print(formResult{Identity: id, Data: m.o.dataDir(), Started: true}, func() error {
		m.o.sayf("node %s has new keys, and is catching up; `holdfast status` shows the progress", id.Name)
		return nil
	})
}

// maxTokenBytes limits how much is read of a join token on standard input, and of the secret for
// `node form`.
const maxTokenBytes = 4096

// readToken returns the join token. The flag's value is the token itself, the name of a file that
// holds it, or "-" for standard input.
func (m *machine) readToken(flag string) (string, error) {
	text := flag
	switch {
	case flag == "":
		return "", usagef("joining requires a token: create one with `holdfast node add` on a node of the cluster, " +
			"and pass it with --token")
	case flag == "-":
		if isTerminal(m.o.in) {
			fmt.Fprint(m.o.errOut, "Token: ")
		}
		line, err := io.ReadAll(io.LimitReader(singleLineReader{m.o.in}, maxTokenBytes))
		if err != nil {
			return "", fmt.Errorf("read the token: %w", err)
		}
		text = string(line)
	case strings.ContainsRune(flag, filepath.Separator) || fileExists(flag):
		file, err := os.ReadFile(flag)
		if err != nil {
			return "", withCode(ExitUsage, fmt.Errorf("read the token: %w", err))
		}
		text = string(file)
	}

	text = strings.TrimSpace(text)
	if _, err := identity.ParseToken(text); err != nil {
		return "", withCode(ExitUsage, err)
	}
	return text, nil
}

// formResult is the JSON output of init and join.
type formResult struct {
	*identity.Identity
	Data    string `json:"data"`
	Started bool   `json:"started"`
}

// startNode starts the newly created node, or prints how to start it. next has further steps to
// suggest to the user.
func (m *machine) startNode(cmd *cobra.Command, id *identity.Identity, flags *newNodeFlags, next []string) error {
	if err := chownDataDir(m.o.dataDir()); err != nil {
		return err
	}

	dirs := []string{m.o.dataDir()}
	dirs = append(dirs, slices.Sorted(maps.Values(m.o.local().Disks))...)
	dirs = append(dirs, slices.Compact(slices.Sorted(maps.Values(m.o.local().Fast)))...)
	m.o.warnOfFindings(doctor.RunCopyOnWrite(cmd.Context(), dirs))

	started := false
	if !flags.noStart && m.serviceInstalled(cmd.Context()) {
		if err := m.startService(cmd.Context()); err != nil {
			return err
		}
		started = true
		m.o.sayf("holdfast.service was started, and the node is responding")
	} else {
		next = append([]string{"start the node:      " + m.serveCommand(id.PeerAddress)}, next...)
	}

	if m.o.json() {
		return m.o.printJSON(formResult{Identity: id, Data: m.o.dataDir(), Started: started})
	}

	next = append(next, "check the status:    holdfast status"+m.dataFlag())
	m.o.sayf("\nNext:")
	for _, step := range next {
		m.o.sayf("  %s", step)
	}
	return nil
}

// dataFlag returns " --data DIR", to append to a command that is suggested to the user. It returns
// "" if the data directory is the configured default.
func (m *machine) dataFlag() string {
	if filepath.Clean(m.o.dataDir()) == filepath.Clean(m.o.local().Data) {
		return ""
	}
	return " --data " + m.o.dataDir()
}

// serveCommand returns the command line that runs the node, listening on the port of its peer
// address.
func (m *machine) serveCommand(peer string) string {
	text := "holdfast serve" + m.dataFlag()
	_, listens, _ := net.SplitHostPort(m.o.local().Listen)
	if _, port, err := net.SplitHostPort(peer); err == nil && port != listens {
		text += " --listen :" + port
	}
	return text
}

// chownDataDir gives the subdirectories identity and cluster, which root has just created in a data
// directory, to the data directory's owner, which is the service account. It leaves other files
// alone, because they may be user files that will be adopted later.
func chownDataDir(dir string) error {
	if os.Geteuid() != 0 {
		return nil
	}

	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("check the data directory: %w", err)
	}
	uid, gid, ok := ownerOf(info)
	if !ok || uid == 0 {
		return nil
	}

	// The service can change the directory, so its symlinks must not lead root outside.
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("open the data directory: %w", err)
	}
	defer root.Close()

	for _, made := range []string{"identity", "cluster"} {
		err := fs.WalkDir(root.FS(), made, func(path string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return root.Lchown(path, uid, gid)
		})
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("change the owner of files in the data directory: %w", err)
		}
	}
	return nil
}
