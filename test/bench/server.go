package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"holdfast/internal/cli/demo"
	"holdfast/internal/cli/loadgen"
	"holdfast/test/lab"
)

// server is a running server.
type server struct {
	name   string
	pids   loadgen.Processes
	addr   string // host:port of NFS
	mount  string // host:port of MOUNT
	export string
	// namespaceOf is the PID of a process in the server's network namespace, or 0 for the current
	// namespace. Either way, all traffic uses a loopback device.
	namespaceOf int
	close       func() error
}

// startTimeout bounds how long a server may take to start serving.
const startTimeout = 30 * time.Second

// startServers starts the named servers side by side. If the baseline server cannot run, it is
// skipped with a log message.
func startServers(ctx context.Context, o Options) (all []*server, err error) {
	for _, name := range o.Servers {
		if name == ServerBaseline {
			if reason := baselineMissing(); reason != "" {
				fmt.Fprintln(o.Log, "bench: without the yardstick:", reason)
				continue
			}
		}
		s, err := startServer(ctx, o, name)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("start %s: %w", name, err), closeServers(all))
		}
		all = append(all, s)
	}
	return all, nil
}

func closeServers(all []*server) error {
	var errs []error
	for _, s := range all {
		errs = append(errs, s.close())
	}
	return errors.Join(errs...)
}

// baselineMissing returns the reason why Ganesha cannot run here.
func baselineMissing() string {
	if os.Geteuid() != 0 {
		return "it needs root, for a network namespace of its own"
	}
	return lab.GaneshaMissing()
}

func startServer(ctx context.Context, o Options, name string) (*server, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	switch name {
	case ServerOne:
		return startHoldfast(ctx, o, name, o.Holdfast, 1)
	case ServerThree:
		return startHoldfast(ctx, o, name, o.Holdfast, 3)
	case ServerOneBefore:
		return startHoldfast(ctx, o, name, o.Against, 1)
	case ServerThreeBefore:
		return startHoldfast(ctx, o, name, o.Against, 3)
	case ServerBaseline:
		return startBaseline(ctx)
	}
	return nil, fmt.Errorf("there is no such server: there are %s, %s and %s", ServerBaseline, ServerOne, ServerThree)
}

// startHoldfast runs nodes as processes of this machine, all on one disk.
func startHoldfast(ctx context.Context, o Options, name, binary string, nodes int) (_ *server, err error) {
	dir, err := os.MkdirTemp(dataDir, "holdfast-bench-")
	if err != nil {
		return nil, err
	}
	binary, err = filepath.Abs(binary)
	if err != nil {
		return nil, err
	}
	c, err := formCluster(ctx, binary, dir, nodes)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	fmt.Fprintf(o.Log, "bench: %s is running\n", name)
	stop := func() error { return errors.Join(c.Close(), os.RemoveAll(dir)) }
	return &server{name: name, pids: c.PIDs(), addr: c.Addr, mount: c.Addr, export: demo.Export, close: stop}, nil
}

// formCluster forms a cluster with one volume in dir. It uses only the binary's own commands and
// the keys that every build knows, because the binary may be an earlier build.
func formCluster(ctx context.Context, binary, dir string, nodes int) (*demo.Cluster, error) {
	c, err := demo.NewCluster(binary, dir, nodes, false)
	if err != nil {
		return nil, err
	}
	for _, n := range c.Nodes {
		err = errors.Join(err, os.WriteFile(n.Config, fmt.Appendf(nil, "data: %s\nlisten: %s\n", n.Dir, n.Peer), 0o600))
	}
	if err == nil {
		err = c.FormNodes(ctx, func(string, ...any) {})
	}
	if err == nil {
		err = c.Holdfast(ctx, c.Nodes[0], append([]string{"volume", "create", demo.Volume}, c.VolumeFlags()...)...)
	}
	if err == nil {
		_, err = c.AwaitInSync(ctx, startTimeout)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// startBaseline runs Ganesha in its own network namespace, because Ganesha needs the well-known
// ports.
func startBaseline(ctx context.Context) (*server, error) {
	l, err := lab.New()
	if err != nil {
		return nil, err
	}
	g, err := l.StartGanesha(ctx)
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	pid, e := g.Process.Pid(), g.Export()
	return &server{
		name: ServerBaseline, pids: loadgen.Processes{pid}, addr: fmt.Sprintf("127.0.0.1:%d", e.Port), mount: fmt.Sprintf("127.0.0.1:%d", e.MountPort),
		export: e.Path, namespaceOf: pid, close: l.Close,
	}, nil
}
