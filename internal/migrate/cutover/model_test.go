package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/wire/predecessor"
)

// world is all that outlives a command. It is a plain value, so a copy is what a crash leaves.
// The model refuses only what the real thing refuses, and leaves the rest to the invariants.
type world struct {
	journal string

	gateClosed     bool
	delegationsOff bool
	blocked        bool // by the administrator
	oldRuns        bool
	oldHasAddress  bool
	locksChanged   bool // on the old server, since they were last read

	groupRuns bool
	volumes   [2]modelVolume
}

type modelVolume struct {
	exists     bool
	hasAddress bool
	stage      predecessor.Stage
	written    bool // it has a write that the old server lacks
	behind     bool // the old server has a write that it lacks

	filesMoved bool // out of the old server's directory
	stripped   bool // of their old names
	forgotten  bool // the list of the old names is gone too
}

func (w *world) stage() stage {
	var stored struct{ Stage stage }
	_ = json.Unmarshal([]byte(w.journal), &stored) // there may be no journal
	return stored.Stage
}

func (w *world) oldAnswers() bool {
	return w.oldRuns && w.oldHasAddress && !w.gateClosed && !w.blocked
}

func (v *modelVolume) active() bool {
	return v.exists && v.hasAddress && (v.stage == predecessor.Grace || v.stage == predecessor.Retired)
}

// machine is a world while one command runs in it. It implements the interfaces of Env.
type machine struct {
	world
	setup *setup
	// interfere is called before each call that can fail, and after each effect.
	interfere func(point string) error
	// effects lists the effects so far, and harm is what one of them has done wrong.
	effects  []string
	harm     string
	warnings string

	began         time.Time
	listingsEnded map[string]bool // by volume
}

func (m *machine) env() Env {
	return Env{
		Console: m,
		Cluster: m,
		Journal: modelJournal{m},
		Machine: m,
		Kernel:  m,
		Gate:    modelGate{m},
		Storage: m,
		Compare: func(context.Context) (*Comparison, error) { return &Comparison{}, nil },
	}
}

func (m *machine) call(ctx context.Context, name string) error {
	if err := m.interfere("before " + name); err != nil {
		return err
	}
	return ctx.Err()
}

func (m *machine) effect(ctx context.Context, name string, change func()) error {
	if err := m.call(ctx, name); err != nil {
		return err
	}
	change()
	return m.done(name)
}

func (m *machine) done(name string) error {
	m.effects = append(m.effects, name)
	m.setup.useOldServer(&m.world)
	return m.interfere("after " + name)
}

func (m *machine) volume(name string) *modelVolume {
	i := slices.IndexFunc(m.setup.file.Volumes, func(v config.VolumeSpec) bool { return v.Name == name })
	return &m.volumes[i]
}

var (
	errConflict = api.Errorf(http.StatusConflict, "conflict")
	errNotFound = api.Errorf(http.StatusNotFound, "not found")
	errNoAnswer = api.Errorf(http.StatusBadGateway, "the old server does not answer")
)

type modelJournal struct{ m *machine }

func (j modelJournal) Exists() bool          { return j.m.journal != "" }
func (j modelJournal) Open(record any) error { return j.Peek(record) }
func (j modelJournal) Close()                {}

func (j modelJournal) Peek(record any) error {
	if err := j.m.call(context.Background(), "read journal"); err != nil || !j.Exists() {
		return err
	}
	return json.Unmarshal([]byte(j.m.journal), record)
}

func (j modelJournal) Write(value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	name := "journal=" + string(value.(*record).Stage)
	return j.m.effect(context.Background(), name, func() { j.m.journal = string(text) })
}

type modelGate struct{ m *machine }

func (g modelGate) New(context.Context) (*knfsd.Gate, error) { return &knfsd.Gate{}, nil }
func (g modelGate) Closed() bool                             { return g.m.gateClosed }
func (g modelGate) Wake(context.Context, *knfsd.Gate)        {}

func (g modelGate) StopDelegations(*knfsd.Gate) error {
	return g.m.effect(context.Background(), "stop delegations", func() { g.m.delegationsOff = true })
}

func (g modelGate) Close(ctx context.Context, _ *knfsd.Gate) (bool, error) {
	err := g.m.effect(context.Background(), "close gate", func() {
		g.m.gateClosed = true
		g.m.delegationsOff = false
	})
	return true, errors.Join(err, ctx.Err())
}

func (g modelGate) Open(*knfsd.Gate) error {
	return g.m.effect(context.Background(), "open gate", func() {
		g.m.gateClosed = false
		g.m.delegationsOff = false
	})
}

// The console.

func (*machine) Say(string)                               {}
func (*machine) Step(string)                              {}
func (*machine) OutliveTerminal()                         {}
func (*machine) ShowProblems(*api.CopyResult)             {}
func (*machine) ShowAdoption(*adopt.Result)               {}
func (*machine) ShowClients(*api.PredecessorStatus) error { return nil }
func (*machine) Interactive() bool                        { return true }
func (*machine) Progress() (func(string), func())         { return func(string) {}, func() {} }

func (m *machine) Warn(text string) { m.warnings += text + "\n" }

func (m *machine) ConfirmPlan(ctx context.Context, _ *Report) error { return m.call(ctx, "confirm") }

// Confirm is an administrator that does by hand what the flag's command would.
func (m *machine) Confirm(ctx context.Context, _, flag string) error {
	return m.Shell(ctx, flag[len("--"):], nil)
}

func (*machine) Busy(ctx context.Context, _ string, work func(context.Context) error) error {
	return work(ctx)
}

func (*machine) Await(ctx context.Context, poll func(context.Context) (string, bool, error)) error {
	for {
		if _, done, err := poll(ctx); done || err != nil {
			return err
		}
		if !wait.Pause(ctx, 45*time.Second) {
			return context.Cause(ctx)
		}
	}
}

// The machine and its kernel.

func (*machine) Announce(netip.Addr) error                                         { return nil }
func (*machine) Clients() []netip.Addr                                             { return nil }
func (*machine) Inspect(context.Context, *config.Spec, string, bool) []api.Finding { return nil }
func (*machine) InGrace(string) bool                                               { return true }
func (*machine) Unmatched() []string                                               { return nil }
func (*machine) Connections() []knfsd.Connection                                   { return nil }
func (*machine) DeviceOf(string) (string, error)                                   { return "", nil }
func (*machine) Recall(context.Context, string, map[uint64]bool) error             { return nil }
func (*machine) Delegated(string) map[uint64]bool                                  { return nil }

func (*machine) NotifyRestart(_ context.Context, _, _ []netip.Addr, _ []string) error { return nil }

func (m *machine) Users(string) []string                       { return m.setup.localPrograms }
func (m *machine) Running() bool                               { return m.setup.kernel && m.oldRuns }
func (m *machine) State(string) predecessor.State              { return predecessor.State{ClaimsKnown: true} }
func (m *machine) StateOf([]string) (predecessor.State, error) { return m.State(""), nil }

func (m *machine) Reaches(context.Context, string) bool {
	return (m.oldRuns && m.oldHasAddress) || m.volumes[0].hasAddress
}

func (m *machine) Addrs(context.Context) ([]netip.Prefix, error) {
	var own []netip.Prefix
	if m.setup.kernel && m.oldHasAddress {
		for _, volume := range m.setup.file.Volumes {
			own = append(own, netip.PrefixFrom(volume.MountAddr().Addr(), 24))
		}
	}
	return own, nil
}

func (m *machine) Predecessors(context.Context, *config.Spec) []api.Finding {
	if !m.Running() {
		return nil
	}
	return []api.Finding{{Name: "The old server", Found: grouprunner.FoundRunning}}
}

func (m *machine) Exports() []knfsd.Entry {
	var entries []knfsd.Entry
	if m.Running() {
		for _, volume := range m.setup.file.Volumes {
			entries = append(entries, knfsd.Entry{Path: volume.Exports[0].Path})
		}
	}
	return entries
}

func (m *machine) Ask(ctx context.Context, _ []knfsd.Entry, _ string, _ []string) (*knfsd.Identity, error) {
	return &knfsd.Identity{}, m.call(ctx, "ask kernel")
}

func (m *machine) ReadHoldings(ctx context.Context) (Holdings, error) {
	m.locksChanged = m.oldAnswers()
	return m, m.call(ctx, "read locks")
}

// Shell runs commands of several lines, each of which may be the last. Any other does nothing.
func (m *machine) Shell(ctx context.Context, command string, _ io.Writer) error {
	scripts := map[string][]func(){
		"block": {func() { m.blocked = true }},
		"stop":  {func() { m.oldRuns = false }, func() { m.oldHasAddress = false }},
		"start": {func() { m.oldHasAddress = true }, func() { m.oldRuns = true }, func() { m.blocked = false }},
	}
	for _, line := range scripts[command] {
		if err := m.effect(ctx, command, line); err != nil {
			return err
		}
	}
	return nil
}

// The cluster.

func (m *machine) BriefStatus(ctx context.Context, _ bool) (api.Status, error) {
	if err := m.call(ctx, "status"); err != nil {
		return api.Status{}, err
	}
	status := api.Status{Node: "a", Holds: m.setup.holds}
	status.ClusterVersion = cmp.Or(m.setup.version, clusterversion.Newest)
	if m.groupRuns {
		status.Groups = []api.GroupStatus{{Name: "storage", Node: "a"}}
	}
	for i, spec := range m.setup.file.Volumes {
		if !m.volumes[i].exists {
			continue
		}
		volume := api.VolumeStatus{Name: spec.Name, Serving: true, Leader: "a"}
		volume.Predecessor = &api.PredecessorStatus{Stage: m.volumes[i].stage}
		if m.setup.copy {
			volume.Leader = "b"
		}
		status.Volumes = append(status.Volumes, volume)
	}
	return status, nil
}

func (m *machine) Config(ctx context.Context) (api.Config, error) {
	var current config.Spec
	for i, spec := range m.setup.file.Volumes {
		if m.volumes[i].hasAddress {
			spec.CopyFrom = ""
			current.Volumes = append(current.Volumes, spec)
		} else if m.volumes[i].exists {
			current.Volumes = append(current.Volumes, current.Park(&spec))
		}
	}
	if m.groupRuns {
		current.Groups = m.setup.file.Groups
	}
	return api.Config{Spec: current}, m.call(ctx, "config")
}

func (m *machine) ReportHold(ctx context.Context, _ api.Hold) (api.Change, error) {
	return api.Change{}, m.call(ctx, "report hold")
}

func (m *machine) Apply(ctx context.Context, request api.ApplyRequest) (api.Change, error) {
	return api.Change{}, m.effect(ctx, "apply", func() { m.groupRuns = len(request.Spec.Groups) > 0 })
}

func (m *machine) Group(ctx context.Context, _ string, _ api.GroupOptions) (api.GroupStatus, error) {
	if !m.groupRuns {
		return api.GroupStatus{}, errNotFound
	}
	return api.GroupStatus{Node: "a"}, m.call(ctx, "group")
}

func (m *machine) MoveGroup(ctx context.Context, name string, _ api.MoveRequest) (api.GroupStatus, error) {
	return m.Group(ctx, name, api.GroupOptions{})
}

func (m *machine) DeleteGroup(ctx context.Context, _ string) (api.Change, error) {
	if !m.groupRuns {
		return api.Change{}, errNotFound
	}
	return api.Change{}, m.effect(ctx, "delete group", func() { m.groupRuns = false })
}

func (m *machine) Volume(ctx context.Context, _ string, _ api.VolumeOptions) (api.Volume, error) {
	return api.Volume{}, m.call(ctx, "await volume")
}

func (m *machine) Locks(ctx context.Context, _ string) ([]api.LockStatus, error) {
	return m.setup.locks, m.call(ctx, "locks")
}

func (m *machine) CreateVolume(ctx context.Context, request api.VolumeRequest) (api.Change, error) {
	return api.Change{}, m.effect(ctx, "create", func() { m.volume(request.Spec.Name).exists = true })
}

func (m *machine) UpdateVolume(ctx context.Context, name string, request api.VolumeRequest) (api.Change, error) {
	switch {
	case request.Spec.Parked():
		return api.Change{}, m.effect(ctx, "park", func() { m.volume(name).hasAddress = false })
	case m.oldHasAddress && !request.Force:
		return api.Change{}, errConflict
	case request.DryRun:
		return api.Change{}, m.call(ctx, "check address")
	}
	return api.Change{}, m.effect(ctx, "give address", func() { m.volume(name).hasAddress = true })
}

func (m *machine) DeleteVolume(ctx context.Context, name string) (api.Change, error) {
	volume := m.volume(name)
	return api.Change{}, m.effect(ctx, "delete volume", func() {
		volume.exists = false
		volume.hasAddress = false
		volume.stage = ""
	})
}

func (m *machine) Copy(ctx context.Context, name string, request api.CopyRequest) (api.CopyResult, error) {
	volume := m.volume(name)
	var result api.CopyResult
	err := m.call(ctx, "pass")
	switch {
	case err != nil:
		return result, err
	case volume.stage == predecessor.Grace:
		return result, errConflict
	case !m.oldRuns || !m.oldHasAddress:
		return result, errNoAnswer
	case request.DryRun:
		return result, nil
	}

	if volume.behind {
		result.Changed = 1
	}
	volume.behind = false
	volume.stage = predecessor.Copying
	return result, m.done("pass")
}

func (m *machine) Predecessor(ctx context.Context, name string) (api.PredecessorStatus, error) {
	if err := m.call(ctx, "predecessor"); err != nil {
		return api.PredecessorStatus{}, err
	}
	volume := m.volume(name)
	if volume.stage == "" {
		return api.PredecessorStatus{}, errNotFound
	}
	return api.PredecessorStatus{Stage: volume.stage, Written: volume.written, ClaimsKnown: true}, nil
}

func (m *machine) SetPredecessor(ctx context.Context, name string, s predecessor.State) (api.PredecessorStatus, error) {
	return api.PredecessorStatus{}, m.effect(ctx, "start grace", func() { m.startGrace(name, &s) })
}

func (m *machine) startGrace(name string, state *predecessor.State) {
	if state.ClaimsKnown && m.locksChanged {
		m.harm = fmt.Sprintf("volume %s trusts an outdated list of locks", name)
	}
	m.volume(name).stage = predecessor.Grace
}

func (m *machine) HoldListings(ctx context.Context, name string) (api.HeldListings, error) {
	if err := m.call(ctx, "hold listings"); err != nil {
		return api.HeldListings{}, err
	}
	if time.Since(m.began) < m.setup.listingTime[name] && !m.gateClosed {
		return api.HeldListings{Clients: []netip.Addr{netip.MustParseAddr("10.0.0.7")}}, nil
	}
	m.listingsEnded[name] = !m.gateClosed // a listing behind the gate is only interrupted
	return api.HeldListings{Ended: true}, nil
}

func (m *machine) Withdraw(ctx context.Context, name string) (api.PredecessorStatus, error) {
	if err := m.call(ctx, "withdraw"); err != nil {
		return api.PredecessorStatus{}, err
	}
	if m.volume(name).written {
		return api.PredecessorStatus{}, errConflict
	}
	if m.setup.listingTime[name] > 0 && !m.listingsEnded[name] {
		m.harm = fmt.Sprintf("the old server continues a listing of volume %s", name)
	}
	m.volume(name).stage = predecessor.Withdrawn
	return api.PredecessorStatus{}, m.done("withdraw")
}

// The storage.

func (*machine) Check(context.Context, *FileCheck) {}

func (m *machine) Spec(ctx context.Context) (*config.Spec, error) {
	current, err := m.Config(ctx)
	return &current.Spec, err
}

func (m *machine) Lock(ctx context.Context, spec *config.VolumeSpec, old *knfsd.Identity) (Directory, error) {
	if spec.Group != "" && !m.groupRuns {
		return nil, errNotFound
	}
	return &modelDirectory{m: m, name: spec.Name, volume: m.volume(spec.Name), old: old}, m.call(ctx, "lock")
}

type modelDirectory struct {
	m      *machine
	name   string
	volume *modelVolume
	old    *knfsd.Identity
}

func (*modelDirectory) Unlock()              {}
func (*modelDirectory) Fits(_, _ bool) error { return nil }

func (d *modelDirectory) Settle(ctx context.Context) (string, error) {
	switch {
	case !d.volume.filesMoved || d.volume.forgotten:
		return "", nil
	case d.volume.stage == predecessor.Withdrawn: // it would wait in vain for the volume to answer
		return "", errConflict
	case d.volume.exists:
		return d.name, nil
	}
	return "", d.m.effect(ctx, "put files back", func() { d.volume.filesMoved = false })
}

func (d *modelDirectory) Adopt(ctx context.Context, _, _ bool) (*adopt.Result, error) {
	if d.old == nil {
		d.m.harm = "the files are adopted without their old handles"
		return nil, errConflict
	}
	if err := d.m.effect(ctx, "move files", func() { d.volume.filesMoved = true }); err != nil {
		return nil, err
	}

	return &adopt.Result{}, d.m.effect(ctx, "create", func() {
		d.volume.exists = true
		d.volume.hasAddress = true
		d.m.startGrace(d.name, &d.old.Server.State)
	})
}

func (d *modelDirectory) Previous(context.Context) (Attempt, string, error) {
	switch {
	case !d.volume.filesMoved || d.volume.forgotten:
		return nil, "", nil
	case !d.volume.exists:
		return d, "", nil
	}
	return d, d.m.setup.dir + "/replica", nil
}

func (d *modelDirectory) Strip(ctx context.Context) error {
	return d.m.effect(ctx, "strip", func() { d.volume.stripped = true })
}

func (d *modelDirectory) Relink(ctx context.Context, _ string) error {
	return d.m.effect(ctx, "relink", func() { d.volume.stripped = false })
}

func (d *modelDirectory) Forget() error {
	return d.m.effect(context.Background(), "forget", func() {
		d.volume.stripped = true
		d.volume.forgotten = true
	})
}
