package cutover

import (
	"context"
	"io"
	"net/netip"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/console"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/wire/predecessor"
)

// Env is everything that a switch acts on. Host.Env returns the real one.
type Env struct {
	Console Console
	Cluster Cluster
	Journal Journal
	Machine Machine
	Kernel  Kernel
	Gate    Gate
	Storage Storage
	// Remote is the address at which Cluster is reached, or "" for this machine's node.
	Remote string
	// Compare compares Options.Spec with the cluster, as `holdfast config diff` does.
	Compare func(context.Context) (*Comparison, error)
}

// Comparison is what applying a file would do.
type Comparison struct {
	Revision uint64 // of the configuration that the file was compared with
	Changes  []config.Change
	Findings []api.Finding // what the nodes lack for the changes
	Adopted  []string      // the new volumes that are to be made of existing files
}

// Console is how a switch informs the administrator, and asks for confirmation.
type Console interface {
	console.Console
	// Step announces an effect.
	Step(text string)
	// Interactive reports whether there is a terminal to ask at.
	Interactive() bool
	// Confirm fails unless the administrator agrees. flag is the alternative to a terminal.
	Confirm(ctx context.Context, text, flag string) error
	// ConfirmPlan shows the steps and the expected pause, and fails unless the administrator
	// agrees.
	ConfirmPlan(ctx context.Context, report *Report) error
	// OutliveTerminal keeps the process running if its terminal is lost, as when the administrator
	// has logged in at the address that moves. The clients would keep waiting otherwise.
	OutliveTerminal()

	// ShowProblems lists what a pass has not carried over.
	ShowProblems(pass *api.CopyResult)
	// ShowAdoption describes a volume that has been made of existing files.
	ShowAdoption(result *adopt.Result)
	// ShowClients lists how long the clients have waited, and what has become of their locks.
	ShowClients(status *api.PredecessorStatus) error
}

// Cluster is the part of client.Client that a switch uses.
type Cluster interface {
	BriefStatus(ctx context.Context, local bool) (api.Status, error)
	Config(ctx context.Context) (api.Config, error)
	Apply(ctx context.Context, request api.ApplyRequest) (api.Change, error)
	ReportHold(ctx context.Context, hold api.Hold) (api.Change, error)

	Group(ctx context.Context, group string, options api.GroupOptions) (api.GroupStatus, error)
	MoveGroup(ctx context.Context, group string, request api.MoveRequest) (api.GroupStatus, error)
	DeleteGroup(ctx context.Context, group string) (api.Change, error)

	Volume(ctx context.Context, volume string, options api.VolumeOptions) (api.Volume, error)
	CreateVolume(ctx context.Context, request api.VolumeRequest) (api.Change, error)
	UpdateVolume(ctx context.Context, volume string, request api.VolumeRequest) (api.Change, error)
	DeleteVolume(ctx context.Context, volume string) (api.Change, error)
	Locks(ctx context.Context, volume string) ([]api.LockStatus, error)

	Copy(ctx context.Context, volume string, request api.CopyRequest) (api.CopyResult, error)
	Predecessor(ctx context.Context, volume string) (api.PredecessorStatus, error)
	SetPredecessor(ctx context.Context, volume string, state predecessor.State) (api.PredecessorStatus, error)
	HoldListings(ctx context.Context, volume string) (api.HeldListings, error)
	Withdraw(ctx context.Context, volume string) (api.PredecessorStatus, error)
}

// Journal stores one record as JSON.
type Journal interface {
	Exists() bool
	// Peek reads the record, if there is one, without disturbing a process that has it open.
	Peek(record any) error
	// Open is like Peek, but locks out other processes until Close.
	Open(record any) error
	// Write replaces the record atomically and durably.
	Write(record any) error
	Close()
}

// Machine is the machine that the command runs on.
type Machine interface {
	Addrs(ctx context.Context) ([]netip.Prefix, error)
	// Announce tells the network that this machine has an address.
	Announce(addr netip.Addr) error
	// Reaches reports whether a server accepts a connection at HOST:PORT.
	Reaches(ctx context.Context, server string) bool
	// Shell runs a command. Its output goes to out, or to the administrator if out is nil.
	Shell(ctx context.Context, command string, out io.Writer) error
	// Inspect finds what the machine lacks for the groups and volumes of spec.
	Inspect(ctx context.Context, spec *config.Spec, node string, inCluster bool) []api.Finding
	// Predecessors finds the old servers and cluster managers that run, or start at boot.
	Predecessors(ctx context.Context, spec *config.Spec) []api.Finding
	// Users names the programs that use a directory.
	Users(dir string) []string
	// Clients returns the machines that have a connection to the NFS port.
	Clients() []netip.Addr
}

// Kernel is the kernel's NFS server on this machine. Package knfsd explains the methods.
type Kernel interface {
	Running() bool
	InGrace(version string) bool
	Exports() []knfsd.Entry
	Unmatched() []string
	Connections() []knfsd.Connection
	Ask(ctx context.Context, entries []knfsd.Entry, dir string, exports []string) (*knfsd.Identity, error)
	ReadHoldings(ctx context.Context) (Holdings, error)
	DeviceOf(dir string) (string, error)
	// Recall has the delegations of some files in dir recalled, given their inode numbers.
	Recall(ctx context.Context, dir string, files map[uint64]bool) error
	// NotifyRestart makes NFSv3 clients reclaim their locks, which a start of the server does not.
	NotifyRestart(ctx context.Context, from, clients []netip.Addr, statdNames []string) error
}

// Holdings is the part of knfsd.Holdings that a switch uses.
type Holdings interface {
	State(device string) predecessor.State
	StateOf(dirs []string) (predecessor.State, error)
	Delegated(device string) map[uint64]bool
}

// Gate operates a knfsd.Gate, which drops the packets of the kernel's clients.
type Gate interface {
	New(ctx context.Context) (*knfsd.Gate, error)
	Closed() bool
	StopDelegations(gate *knfsd.Gate) error
	Close(ctx context.Context, gate *knfsd.Gate) (drained bool, err error)
	Open(gate *knfsd.Gate) error
	Wake(ctx context.Context, gate *knfsd.Gate)
}

// Storage is the disks of this machine's node, on which files are adopted.
type Storage interface {
	// Spec returns the cluster's configuration from the state by which adoptions are settled.
	Spec(ctx context.Context) (*config.Spec, error)
	// Check scans the directory of a volume, and changes nothing.
	Check(ctx context.Context, check *FileCheck)
	// Lock opens the directory that a volume adopts.
	Lock(ctx context.Context, volume *config.VolumeSpec, old *knfsd.Identity) (Directory, error)
}

// Directory is the directory that a volume adopts. Package adopt makes its changes safe against
// crashes.
type Directory interface {
	// Settle is adopt.Adoption.Settle.
	Settle(ctx context.Context) (volume string, err error)
	// Fits fails if the files do not fit the volume, given whether that exists.
	Fits(exists, force bool) error
	// Adopt is adopt.Adoption.Run.
	Adopt(ctx context.Context, lossy, force bool) (*adopt.Result, error)
	// Previous returns the adoption that has begun, or nil. replica is the path of the volume on
	// this node, or "" if the cluster has no such volume.
	Previous(ctx context.Context) (attempt Attempt, replica string, err error)
	Unlock()
}

// Attempt is the part of adopt.Attempt that manages the old names of the files.
type Attempt interface {
	Strip(ctx context.Context) error
	Relink(ctx context.Context, replica string) error
	Forget() error
}

func (e *Env) config(ctx context.Context) (api.Config, error) {
	return console.Ask(ctx, e.Console, func(ctx context.Context) (api.Config, error) {
		return console.Promptly(ctx, e.Cluster.Config)
	})
}

func (e *Env) predecessor(ctx context.Context, volume string) (api.PredecessorStatus, error) {
	return console.Ask(ctx, e.Console, func(ctx context.Context) (api.PredecessorStatus, error) {
		return e.Cluster.Predecessor(ctx, volume)
	})
}

func (e *Env) group(ctx context.Context, name string, options api.GroupOptions) (api.GroupStatus, error) {
	return console.Ask(ctx, e.Console, func(ctx context.Context) (api.GroupStatus, error) {
		return e.Cluster.Group(ctx, name, options)
	})
}

func (e *Env) awaitServed(ctx context.Context, volume, done string) error {
	return console.AwaitServed(ctx, e.Console, e.Cluster, volume, done)
}

// withdraw makes volumes stop answering their clients. It fails at the first volume that refuses,
// as one does if a client has written to it.
func (e *Env) withdraw(ctx context.Context, volumes []volumeRecord) error {
	for _, volume := range volumes {
		_, err := console.Ask(ctx, e.Console, func(ctx context.Context) (api.PredecessorStatus, error) {
			return e.Cluster.Withdraw(ctx, volume.Spec.Name)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
