package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/publicapi"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/internal/server/placement"
	"holdfast/internal/storage/vfs"
)

// began is the creation time of the test clusters.
var began = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// fakeNode is a node backed by the real cluster state machine. Its volumes are healthy unless the
// test changes them.
type fakeNode struct {
	on *platformtest.Machine
	t  *testing.T
	ca *identity.CA
	// listed is set when a caller asks for the lists of clients.
	listed atomic.Bool

	mu      sync.Mutex // guards the fields below
	machine *cluster.Machine
	index   uint64
	// now is the timestamp for commands. It advances with each command.
	now     time.Time
	leaders map[string]string // by volume; defaults to the first member
	// tweak, if set, modifies the result of Status.
	tweak func(s *api.Status)
	// before, if set, is called before a command to simulate a concurrent change.
	before func(cmd cluster.Command)
	// err, if set, is returned for every request except state queries.
	err      error
	check    api.CheckResult
	results  []api.Finding
	stateErr error
	checks   []api.ServeCheck
	locks    []api.LockStatus
	top      api.Top
	recovery api.Recovery
	// recovered, if set, is called when a recovery is carried out.
	recovered func()
}

// newFake creates a cluster of the given nodes, by default a, b and c. A node after the first is a
// witness if its name starts with w.
func newFake(t *testing.T, nodes ...string) *fakeNode {
	t.Helper()
	stateMachine, err := cluster.OpenMachine(vfs.OS(), filepath.Join(t.TempDir(), "state"), func(*cluster.State) {})
	if err != nil {
		t.Fatal(err)
	}
	authority, err := identity.NewCA("office", "abcdefgh", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	fake := &fakeNode{t: t, ca: authority, machine: stateMachine, now: began, leaders: map[string]string{}}

	if len(nodes) == 0 {
		nodes = []string{"a", "b", "c"}
	}
	for i, name := range nodes {
		node := cluster.Node{
			Number:     uint64(i + 1),
			Name:       name,
			Peer:       fmt.Sprintf("10.0.0.%d:7420", 11+i),
			Release:    "v1.2.3",
			MaxVersion: clusterversion.Newest,
		}
		if i == 0 {
			fake.must(cluster.Command{
				Init: &cluster.Init{
					ID:        "abcdefgh",
					Name:      "office",
					CA:        string(authority.CertificatePEM()),
					SealedKey: []byte("s"),
					Node:      node,
				},
			})
			continue
		}

		role := cluster.RoleData
		if strings.HasPrefix(name, "w") {
			role = cluster.RoleWitness
		}
		fake.must(cluster.Command{
			AddToken: &cluster.Token{ID: name, Hash: []byte{1}, Role: role, Expires: began.Add(time.Hour)},
		})
		fake.must(cluster.Command{AddNode: &cluster.AddNode{Token: name, Hash: []byte{1}, Node: node}})
	}
	return fake
}

// must applies a command, and ends the test if it is refused.
func (f *fakeNode) must(cmd cluster.Command) {
	f.t.Helper()
	result := f.apply("test", cmd)
	if err := result.Err(); err != nil {
		f.t.Fatal(err)
	}
}

// apply advances the clock, and applies a command to the state machine in the name of by.
func (f *fakeNode) apply(by string, cmd cluster.Command) cluster.Result {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.now = f.now.Add(time.Second)
	cmd.Time = f.now
	cmd.By = by
	entry, err := cmd.Encode()
	if err != nil {
		f.t.Error(err)
	}

	f.index++
	reply, err := f.machine.Apply(f.index, entry)
	var res cluster.Result
	if err != nil || json.Unmarshal(reply, &res) != nil {
		f.t.Errorf("command %s: got the reply %q and error %v, want a result in JSON", entry, reply, err)
	}
	return res
}

// work runs one step of the cluster's automatic actions.
func (f *fakeNode) work() {
	state := f.machine.State()
	for i := range state.Volumes {
		if volume := &state.Volumes[i]; len(volume.Former) > 0 {
			f.apply("", cluster.Command{
				MembersDone: &cluster.MembersDone{Volume: volume.ID, Members: volume.Members, Changes: volume.Changes},
			})
			return
		}
	}

	if plan := state.Plan(state.Voters()); len(plan) > 0 {
		f.apply("", plan[0])
	}
}

// able lists the nodes that can lead a volume, best first.
func able(state *cluster.State, volume *cluster.Volume) []string {
	var names []string
	for _, lastResort := range []bool{false, true} {
		for _, member := range volume.DataMembers() {
			node := state.Node(member)
			if node == nil {
				continue
			}
			draining := node.Standby || node.Leaving
			if draining == lastResort {
				names = append(names, node.Name)
			}
		}
	}
	return names
}

// tweakWith sets tweak safely, since a finished command may have left a request in flight.
func (f *fakeNode) tweakWith(tweak func(s *api.Status)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tweak = tweak
}

// runBefore sets before.
func (f *fakeNode) runBefore(before func(cmd cluster.Command)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.before = before
}

// fullStatus returns the status with the lists of clients.
func (f *fakeNode) fullStatus(_ context.Context, local bool) api.Status {
	f.listed.Store(true)
	return f.collectStatus(local)
}

// Status is like fullStatus, without the lists of clients.
func (f *fakeNode) Status(_ context.Context, local bool) api.Status {
	status := f.collectStatus(local)
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		volume.ClientCount = len(volume.Clients)
		volume.Clients = nil
	}
	return status
}

// collectStatus runs one step of the automatic actions, and returns the status as node a sees it.
func (f *fakeNode) collectStatus(local bool) api.Status {
	f.work()
	state := f.machine.State()
	status := api.Status{
		Cluster:        state.Name,
		ClusterID:      state.ID,
		Node:           "a",
		ID:             1,
		Role:           "data",
		Release:        "v1.2.3",
		Started:        time.Now().Add(-26 * time.Hour),
		ClusterVersion: state.Version,
		Revision:       state.Revision,
		ClusterLeader:  "a",
		Nodes:          []api.NodeStatus{},
		Volumes:        []api.VolumeStatus{},
	}

	status.Quorum = api.Quorum{Role: "leader", Term: 3, Serving: true, Majority: len(state.Voters())/2 + 1}
	for _, v := range state.Voters() {
		status.Quorum.Voters = append(status.Quorum.Voters, api.VoterStatus{Node: state.NodeName(v), ID: v})
	}
	if m := state.Maintenance; m != nil {
		status.Maintenance = m.Why + " until " + m.Until.UTC().Format(time.TimeOnly)
	}

	for i := range state.Nodes {
		node := &state.Nodes[i]
		nodeState := api.NodeAnswers
		if node.Name == "a" {
			nodeState = api.NodeSelf
		}
		status.Nodes = append(status.Nodes, api.NodeStatus{
			Name:    node.Name,
			ID:      node.Number,
			Role:    string(node.Role),
			Peer:    node.Peer,
			Zone:    node.Zone,
			State:   nodeState,
			Release: node.Release,
			Standby: node.Standby,
			Leaving: node.Leaving,
			Expires: began.AddDate(1, 0, 0),
		})
	}
	for i := range state.Volumes {
		status.Volumes = append(status.Volumes, f.volume(state, &state.Volumes[i]))
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.tweak != nil && !local {
		f.tweak(&status)
	}

	deriveFakeStatus(&status)

	alert.Fill(&status)
	return status
}

// deriveFakeStatus fills in the fields that follow from others, so that a tweak need not set them.
func deriveFakeStatus(status *api.Status) {
	for i := range status.Quorum.Voters {
		voter := &status.Quorum.Voters[i]
		at := slices.IndexFunc(status.Nodes, func(n api.NodeStatus) bool { return n.ID == voter.ID })
		voter.State = status.Nodes[at].State
	}

	for i := range status.Volumes {
		addReasons(status, &status.Volumes[i])
	}

	for i := range status.Nodes {
		if node := &status.Nodes[i]; node.State == api.NodeSilent {
			node.AbsentFor = time.Hour
		}
	}
}

// addReasons adds the reasons that a leader would derive from its followers' other fields.
func addReasons(status *api.Status, volume *api.VolumeStatus) {
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		var reasons placement.Reasons
		switch {
		case replica.Node == volume.Leader:
			replica.Role = "leader"
			continue
		case replica.Witness:
			reasons = placement.Witness
		case !replica.Active:
			reasons = placement.Silent
		case replica.Learner:
			reasons = placement.CatchingUp
		case !replica.InSync:
			reasons = placement.Lagging
		}

		if redundancy.InStandbyOrLeaving(status, replica.Node) {
			reasons |= placement.Standby
		}
		replica.Reasons = append(replica.Reasons, reasons.Explain(replica.Node, config.Mount{})...)
	}
}

// volume returns the status of a volume whose copies are all healthy.
func (f *fakeNode) volume(state *cluster.State, volume *cluster.Volume) api.VolumeStatus {
	candidates := able(state, volume)
	f.mu.Lock()
	leader := f.leaders[volume.Spec.Name]
	f.mu.Unlock()
	if n := state.NodeNamed(leader); n == nil || n.Standby || !slices.Contains(candidates, leader) {
		leader = candidates[0]
	}

	status := api.VolumeStatus{
		Name:      volume.Spec.Name,
		ID:        volume.ID,
		Address:   volume.Spec.MountAddr().String(),
		Role:      "leader",
		Leader:    leader,
		Safety:    api.SafetyFull,
		Term:      7,
		Serving:   true,
		Copies:    volume.Spec.Copies,
		Exports:   volume.Spec.ExportPaths(),
		Prefer:    volume.Spec.Prefer,
		SizeBytes: uint64(volume.Spec.Size),
		UsedBytes: 3 << 30,
		Space:     api.SpaceStatus{FreeBytes: 10 << 30, TotalBytes: 100 << 30},
		Raft: api.RaftStatus{
			Commit:  1200,
			Applied: 1199,
			First:   100,
			Last:    1201,
			LeaseMS: 150,
			Log:     api.LogStatus{Segments: 3, Bytes: 192 << 20, LastSyncUS: 850},
		},
	}

	status.ExportCount = len(status.Exports)
	for _, export := range volume.Spec.Exports {
		limits := export.Quota.Limits()
		status.Published.Add(export.Path, &limits, export.Traits(), export.Refer != "")
	}
	for _, at := range mounts(&volume.Spec) {
		status.Addresses = append(status.Addresses, api.AddressStatus{Address: at})
	}

	for _, member := range volume.Members {
		name := state.NodeName(member)
		for _, at := range status.Addresses {
			if name != leader {
				status.Probes = append(status.Probes, api.Answer{By: name, Address: at.Address, OK: true})
			}
		}
		status.Members = append(status.Members, name)

		role := "follower"
		if name == leader {
			role = "leader"
		}
		witness := state.Node(member) != nil && state.Node(member).Role == cluster.RoleWitness
		replica := api.ReplicaStatus{
			Node:    name,
			ID:      member,
			Role:    role,
			Match:   1201,
			Active:  true,
			InSync:  !witness,
			Witness: witness,
		}
		if !witness {
			replica.Encrypted = config.EncryptedYes
		}
		status.Replicas = append(status.Replicas, replica)
	}
	return status
}

func (f *fakeNode) State(context.Context) (*cluster.State, error) {
	return f.machine.State().WithoutSecrets(), f.stateErr
}

func (f *fakeNode) Events(ctx context.Context, o api.EventOptions) ([]event.Event, error) {
	for {
		list := []event.Event{}
		for _, e := range f.machine.State().Events {
			if e.Seq > o.After {
				list = append(list, e)
			}
		}

		if len(list) > 0 || !o.Wait {
			return list, nil
		}
		if !wait.Pause(ctx, time.Millisecond) {
			return list, nil
		}
	}
}

func (f *fakeNode) Do(_ context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	if f.err != nil {
		return cluster.Result{}, f.err
	}

	f.mu.Lock()
	before := f.before
	f.mu.Unlock()
	if before != nil {
		before(cmd)
	}

	res := f.apply(by, cmd)
	return res, res.Err()
}

func (f *fakeNode) Token(_ context.Context, by string, r api.TokenRequest) (api.TokenResult, error) {
	token := identity.NewToken(f.ca.Certificate)
	expires := f.now.Add(r.Lifetime)
	res := f.apply(by, cluster.Command{
		AddToken: &cluster.Token{
			ID:       token.ID,
			Hash:     token.Hash(),
			Role:     cluster.Role(r.Role),
			Expires:  expires,
			Replaces: r.Replaces,
		},
	})
	return api.TokenResult{ID: token.ID, Token: token.String(), Expires: expires, Address: "10.0.0.11:7420"}, res.Err()
}

func (f *fakeNode) AdminCertificate(
	_ context.Context, _ string, r api.CertificateRequest,
) (api.CertificateResult, error) {
	cert, err := f.ca.SignAdmin([]byte(r.Request), r.Name, r.Lifetime, time.Now())
	if err != nil {
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return api.CertificateResult{
		Certificate: string(cert),
		CA:          string(f.ca.CertificatePEM()),
		Serial:      "1f2e3d",
		Expires:     began.Add(r.Lifetime),
	}, nil
}

func (f *fakeNode) Replicate(_ context.Context, volume string, _ api.ReplicateRequest) (api.ReplicateResult, error) {
	return api.ReplicateResult{Volume: volume}, nil
}

func (f *fakeNode) Check(context.Context, string, api.None) (api.CheckResult, error) {
	return f.check, f.err
}

// Transfer makes a node the volume's leader. If to is empty, it chooses the best other node.
func (f *fakeNode) Transfer(name, to string) (api.TransferResult, error) {
	state := f.machine.State()
	volume := state.Volume(name)
	switch {
	case f.err != nil:
		return api.TransferResult{}, f.err
	case volume == nil:
		return api.TransferResult{}, api.Errorf(http.StatusNotFound, "there is no volume %q", name)
	}

	from := f.volume(state, volume).Leader
	for _, n := range able(state, volume) {
		if to == "" && n != from {
			to = n
		}
	}
	if !slices.Contains(able(state, volume), to) {
		return api.TransferResult{}, api.Errorf(http.StatusBadRequest, "there is no node %q", to)
	}

	f.mu.Lock()
	f.leaders[name] = to
	f.mu.Unlock()
	return api.TransferResult{Volume: name, From: from, To: to, Seconds: 0.0312}, nil
}

func (f *fakeNode) Locks(context.Context, string, api.None) ([]api.LockStatus, error) {
	return f.locks, nil
}

func (f *fakeNode) Release(_ context.Context, _ string, q api.ReleaseRequest) ([]api.ClientStatus, error) {
	if q.Client != "10.94.0.50" {
		return nil, api.Errorf(http.StatusNotFound, "there is no client %q: `holdfast clients` lists them", q.Client)
	}
	return []api.ClientStatus{
		{ID: "1", Owner: "Linux NFSv4.2 ws1", Address: "10.94.0.50:872", Opens: 3, Locks: 2},
		{ID: "5", Owner: "ws1", Address: "10.94.0.50", Locks: 1, V3: true},
	}, nil
}

func (f *fakeNode) CanServe(context.Context, config.VolumeSpec) ([]api.ServeCheck, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.checks, nil
}

// setChecks sets the nodes' responses to CanServe.
func (f *fakeNode) setChecks(all ...api.ServeCheck) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.checks = all
}

func (f *fakeNode) Doctor(context.Context, api.None) ([]api.Finding, error) {
	return f.results, f.err
}

// routes returns the routes, with the real workflows.
func (f *fakeNode) routes() []apiserver.Route {
	env := workflow.Env{Cluster: f, Poll: time.Millisecond, OnLeader: f.onLeader}
	env.Unconfirmed = func(context.Context, uint64) []string { return nil }
	backend := publicapi.Backend{Env: env, FullStatus: f.fullStatus, Issuer: f, Checker: f, Repositories: fakeOffsite{}}
	return append(publicapi.Routes(backend),
		apiserver.Handle(peerapi.OpState, func(ctx context.Context, _ api.None) (*cluster.State, error) {
			return f.State(ctx)
		}),
		apiserver.Handle(peerapi.OpCommand, func(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
			return f.Do(ctx, "root", cmd)
		}),
		apiserver.HandleNamed(api.OpSnapshots,
			func(context.Context, string, api.SnapshotOptions) ([]api.Snapshot, error) { return nil, nil }),
		apiserver.Handle(api.OpEvents, f.Events),
		apiserver.Handle(api.OpDoctor, f.Doctor),
		apiserver.Handle(api.OpTop, f.Top),
		apiserver.HandleNamed(api.OpVolumeHistory, fakeVolumeHistory),
		apiserver.HandleNamed(api.OpNodeHistory, fakeNodeHistory),
		apiserver.Handle(api.OpRecover, f.Recover),
		apiserver.HandleNamed(api.OpReplicate, f.Replicate),
		apiserver.HandleNamed(api.OpCheck, f.Check),
		apiserver.HandleNamed(api.OpLocks, f.Locks),
		apiserver.HandleNamed(api.OpRelease, f.Release),
	)
}

// context returns the context of a program on the node's machine, which is simulated in virtual
// time.
func (f *fakeNode) context() context.Context {
	if !wait.InVirtualTime() {
		return f.t.Context()
	}
	if f.on == nil {
		f.on = platformtest.NewNetwork(f.t).NewMachine()
		f.on.Install("sh")
	}
	return f.on.Context(f.t.Context())
}

// serve serves f on the socket in a new data directory, and returns the directory.
func (f *fakeNode) serve() string {
	f.t.Helper()
	dir := f.t.TempDir()
	listener, err := apiserver.Listen(f.context(), dir)
	if err != nil {
		f.t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	caller := func(net.Conn) apiserver.Caller { return apiserver.Caller{Name: "root", Party: cluster.PartyLocal} }
	go func() { done <- apiserver.Serve(ctx, listener, f.routes(), caller, slog.New(slog.DiscardHandler)) }()

	f.t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			f.t.Error(err)
		}
	})
	return dir
}

// session is a transcript of commands run against one node, with their output.
type session struct {
	ctx  context.Context
	t    *testing.T
	dir  string
	in   string
	text strings.Builder
}

func newSession(f *fakeNode) *session { return &session{ctx: f.context(), t: f.t, dir: f.serve()} }

// run runs a command line, checks its exit code, and records it with its output.
func (s *session) run(code int, args ...string) (out string) {
	s.t.Helper()
	got, out, errOut := runContext(s.ctx, strings.NewReader(s.in), append([]string{"--data", s.dir}, args...)...)
	if got != code {
		s.t.Errorf("%q: exit code %d, want %d\n%s%s", args, got, code, out, errOut)
	}

	fmt.Fprintf(&s.text, "$ holdfast %s\n%s", shellWords(args), out)
	for line := range strings.Lines(errOut) {
		s.text.WriteString("! " + line)
	}
	if code != ExitOK {
		fmt.Fprintf(&s.text, "(exit code %d)\n", code)
	}
	s.text.WriteString("\n")
	return out
}

// shellWords joins arguments for a transcript, and quotes those with special characters.
func shellWords(args []string) string {
	var all []string
	for _, a := range args {
		if a == "" || strings.ContainsAny(a, " *()#'") {
			a = "'" + a + "'"
		}
		all = append(all, a)
	}
	return strings.Join(all, " ")
}

// run runs a command line.
func run(args ...string) (code int, out, errOut string) {
	return runWith(strings.NewReader(""), args...)
}

// runWith runs a command line with the given input. The progress delay is longer than any test, so
// no progress is printed.
func runWith(in io.Reader, args ...string) (code int, out, errOut string) {
	return runContext(context.Background(), in, args...)
}

func runContext(ctx context.Context, in io.Reader, args ...string) (code int, out, errOut string) {
	var stdout, stderr bytes.Buffer
	opts := &options{
		release:       "v1.2.3",
		in:            in,
		out:           &stdout,
		errOut:        &stderr,
		progressDelay: time.Hour,
		pollInterval:  time.Millisecond,
	}
	code = execute(ctx, opts, args)
	return code, stdout.String(), stderr.String()
}

func (f *fakeNode) Recover(_ context.Context, request api.RecoverRequest) (api.Recovery, error) {
	if request.Do && f.recovered != nil {
		f.recovered()
	}
	return f.recovery, f.err
}

// onLeader takes the steps of workflows on volumes without snapshots.
func (f *fakeNode) onLeader(ctx context.Context, op *api.Operation, volume string, options, result any) (err error) {
	switch op {
	case api.OpCheck.Operation:
		*result.(*api.CheckResult) = f.check
		err = f.err
	case peerapi.OpTransfer.Operation:
		*result.(*api.TransferResult), err = f.Transfer(volume, options.(api.MoveRequest).To)
	case peerapi.OpAwaitExport.Operation:
		status := f.Status(ctx, false /* local */)
		path := options.(peerapi.ExportRevision).Path
		*result.(*string) = status.Volume(volume).ExportProblem(path)
	}
	return err
}

// fakeOffsite accepts every repository.
type fakeOffsite struct{}

func (fakeOffsite) CheckRepository(context.Context, *api.VolumeRequest, *config.Backup, ...uint64) ([]string, error) {
	return nil, nil
}
