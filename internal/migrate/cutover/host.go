package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/storage/datadir"
)

// Host describes the real machine.
type Host struct {
	// Node is the machine's node, which need not exist for a dry run or a copy.
	Node *adopt.Node
	// Remote is Env.Remote.
	Remote    string
	Inspector grouprunner.Inspector
	// Encryption tells how the disk of a directory is encrypted, for config.IsEncrypted.
	Encryption func(dir string) string
	// Output receives what shell commands print.
	Output io.Writer
}

// Env returns the environment that acts on the machine. The caller adds Compare.
func (h *Host) Env(console Console, cluster Cluster) Env {
	return Env{
		Console: console,
		Cluster: cluster,
		Journal: &hostJournal{host: h},
		Machine: hostMachine{host: h},
		Kernel:  hostKernel{},
		Gate:    hostGate{},
		Storage: hostStorage{host: h},
		Remote:  h.Remote,
	}
}

// hostJournal implements Journal in the node's data directory.
type hostJournal struct {
	host *Host
	file *adopt.Journal
}

func (j *hostJournal) Exists() bool           { return adopt.HasJournal(j.host.Node.Data) }
func (j *hostJournal) Peek(record any) error  { return adopt.PeekJournal(j.host.Node.Data, record) }
func (j *hostJournal) Write(record any) error { return j.file.Write(record) }
func (j *hostJournal) Close()                 { j.file.Close() }

func (j *hostJournal) Open(record any) error {
	if j.host.Remote != "" {
		_ = os.Mkdir(j.host.Node.Data, 0o700) // this machine need not be a node
	}
	file, err := adopt.OpenJournal(j.host.Node.Data)
	if err != nil {
		return err
	}

	if err := file.Read(record); err != nil {
		file.Close()
		return err
	}
	j.file = file
	return nil
}

// hostMachine implements Machine.
type hostMachine struct{ host *Host }

func (hostMachine) Addrs(ctx context.Context) ([]netip.Prefix, error) { return platform.Addrs(ctx) }

func (hostMachine) Announce(addr netip.Addr) error { return address.Announce(addr) }

func (m hostMachine) Users(dir string) []string { return adopt.ProgramsUsing(dir, m.host.Node.Data) }

func (hostMachine) Predecessors(ctx context.Context, spec *config.Spec) []api.Finding {
	return grouprunner.Predecessors(ctx, spec)
}

func (hostMachine) Reaches(ctx context.Context, server string) bool {
	conn, err := platform.From(ctx).Dial(ctx, "tcp", server, net.Dialer{})
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was sent
	return true
}

func (m hostMachine) Shell(ctx context.Context, command string, out io.Writer) error {
	if out == nil {
		out = m.host.Output
	}

	cmd := platform.Command(ctx, "sh", "-ec", command)
	cmd.Stdout = out
	cmd.Stderr = m.host.Output
	cmd.WaitDelay = time.Second // a daemon that the command starts may keep its output open
	return cmd.Run()
}

func (m hostMachine) Inspect(ctx context.Context, spec *config.Spec, node string, inCluster bool) []api.Finding {
	inspector := m.host.Inspector
	if inCluster {
		inspector.Watchdog = "" // only the runner knows which device it uses
	}
	findings := inspector.Inspect(ctx, &failover.Inspection{Node: node, Spec: *spec})
	hasOldServer := hasFinding(findings, grouprunner.FindingOldServer)

	ports := doctor.Config{Listen: m.host.Node.Config.Listen, Portmap: len(spec.Volumes) > 0}
	for _, volume := range spec.Volumes {
		ports.NFS = append(ports.NFS, volume.Listen)
		if volume.NodePort != 0 {
			ports.NFS = append(ports.NFS, fmt.Sprintf(":%d", volume.NodePort))
		}
	}

	for _, finding := range doctor.RunPorts(ctx, ports) {
		finding.Name = finding.ID
		if finding.ID == findingPorts && finding.Status == api.FindingProblem && hasOldServer {
			// Stopping that server frees the ports.
			finding.Status = api.FindingPending
			finding.Advice = ""
		}
		if finding.Status != api.FindingOK && finding.Status != api.FindingSkipped {
			findings = append(findings, finding)
		}
	}
	return findings
}

func (hostMachine) Clients() []netip.Addr {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	//nolint:staticcheck // Netlink is faster, but this runs once.
	v4, _ := proc.NetTCP()
	//nolint:staticcheck // See above.
	v6, _ := proc.NetTCP6() // missing without IPv6

	var clients []netip.Addr
	for _, conn := range slices.Concat(v4, v6) {
		addr, ok := netip.AddrFromSlice(conn.RemAddr)
		if ok && conn.LocalPort == config.DefaultNFSPort && conn.St == unix.BPF_TCP_ESTABLISHED {
			clients = append(clients, addr.Unmap())
		}
	}
	slices.SortFunc(clients, netip.Addr.Compare)
	return slices.Compact(clients)
}

// hostKernel implements Kernel with package knfsd.
type hostKernel struct{}

func (hostKernel) Running() bool                       { return knfsd.Running() }
func (hostKernel) InGrace(version string) bool         { return knfsd.InGrace(version) }
func (hostKernel) Exports() []knfsd.Entry              { return knfsd.Exports() }
func (hostKernel) Unmatched() []string                 { return knfsd.UnsupportedClients(nfs4.MaxIOBytes) }
func (hostKernel) Connections() []knfsd.Connection     { return knfsd.Connections() }
func (hostKernel) DeviceOf(dir string) (string, error) { return knfsd.DeviceOf(dir) }

func (hostKernel) ReadHoldings(ctx context.Context) (Holdings, error) { return knfsd.ReadHoldings(ctx) }

func (hostKernel) Ask(ctx context.Context, entries []knfsd.Entry, dir string, paths []string) (*knfsd.Identity, error) {
	return knfsd.Ask(ctx, entries, dir, paths)
}

func (hostKernel) Recall(ctx context.Context, dir string, files map[uint64]bool) error {
	dir, err := adopt.Resolve(dir)
	if err != nil {
		return err
	}
	return (&adopt.Options{Dir: dir}).Recall(ctx, files)
}

func (hostKernel) NotifyRestart(ctx context.Context, from, clients []netip.Addr, statdNames []string) error {
	// In the status monitor's protocol, the state number of a running server is odd and positive,
	// and must differ from the last one. The shifts double the time and clear the sign bit.
	state := (uint32(time.Now().Unix()) << 2 >> 1) | 1
	failures := wait.Each(clients, func(client netip.Addr) error {
		return nlm.NotifyRestart(ctx, from, client, statdNames, state)
	})
	return errors.Join(failures...)
}

// hostGate implements Gate with package knfsd.
type hostGate struct{}

func (hostGate) New(ctx context.Context) (*knfsd.Gate, error)           { return knfsd.NewGate(ctx) }
func (hostGate) Closed() bool                                           { return knfsd.Closed() }
func (hostGate) StopDelegations(g *knfsd.Gate) error                    { return g.StopDelegations() }
func (hostGate) Close(ctx context.Context, g *knfsd.Gate) (bool, error) { return g.Close(ctx) }
func (hostGate) Open(g *knfsd.Gate) error                               { return g.Open() }
func (hostGate) Wake(ctx context.Context, g *knfsd.Gate)                { g.Wake(ctx) }

// hostStorage implements Storage with package adopt.
type hostStorage struct{ host *Host }

func (s hostStorage) Spec(ctx context.Context) (*config.Spec, error) {
	state, err := s.host.Node.State(ctx)
	if err != nil {
		return nil, err
	}
	return state.Spec(), nil
}

func (s hostStorage) Check(ctx context.Context, check *FileCheck) {
	if err := check.run(ctx, s.host); err != nil {
		check.add(api.FindingProblem, sentence(err.Error()), "")
	}
}

func (s hostStorage) Lock(ctx context.Context, volume *config.VolumeSpec, old *knfsd.Identity) (Directory, error) {
	adoption, err := s.host.Node.NewAdoption(ctx, volume.Adopt, volume.Group, volume.Disk)
	if err != nil {
		return nil, err
	}
	if err := adoption.Lock(); err != nil {
		return nil, err
	}

	// The old server's identity is known only in a switch that holds its clients back.
	if old != nil {
		adoption.Files.Predecessor = old
		adoption.ClientsWait = true
	}
	return hostDirectory{adoption: adoption, volume: volume}, nil
}

// hostDirectory implements Directory.
type hostDirectory struct {
	adoption *adopt.Adoption
	volume   *config.VolumeSpec
}

func (d hostDirectory) Settle(ctx context.Context) (string, error) { return d.adoption.Settle(ctx) }

func (d hostDirectory) Unlock() { d.adoption.Unlock() }

func (d hostDirectory) Fits(exists, force bool) error {
	return checkContent(d.volume, &d.adoption.Files, exists, force)
}

func (d hostDirectory) Adopt(ctx context.Context, lossy, force bool) (*adopt.Result, error) {
	spec := d.volume.Clone()
	spec.Adopt = ""
	d.adoption.Files.At = d.volume.Adopt
	return d.adoption.Run(ctx, &spec, lossy, force)
}

func (d hostDirectory) Previous(ctx context.Context) (Attempt, string, error) {
	state, err := d.adoption.Node.State(ctx)
	if err != nil {
		return nil, "", err
	}
	attempt, err := d.adoption.Previous()
	if attempt == nil || err != nil {
		return nil, "", err
	}

	created := state.Volume(d.volume.Name)
	if created == nil {
		return attempt, "", nil
	}
	data := datadir.Dir{Path: d.adoption.Files.Data}
	return attempt, data.Volume(d.volume.Name, created.ID), nil
}
