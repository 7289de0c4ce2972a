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
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/publicapi"
	"holdfast/internal/admin/report"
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
}

// newFake creates a cluster of the data nodes a, b and c.
func newFake(t *testing.T, nodes ...string) *fakeNode {
	t.Helper()
	m, err := cluster.OpenMachine(vfs.OS(), filepath.Join(t.TempDir(), "state"), func(*cluster.State) {})
	if err != nil {
		t.Fatal(err)
	}
	ca, err := identity.NewCA("office", "abcdefgh", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeNode{t: t, ca: ca, machine: m, now: began, leaders: map[string]string{}}
	if len(nodes) == 0 {
		nodes = []string{"a", "b", "c"}
	}
	for i, name := range nodes {
		node := cluster.Node{Number: uint64(i + 1), Name: name, Peer: fmt.Sprintf("10.0.0.%d:7420", 11+i), Release: "v1.2.3", MaxVersion: clusterversion.Newest}
		if i == 0 {
			f.must(cluster.Command{Init: &cluster.Init{ID: "abcdefgh", Name: "office", CA: string(ca.CertificatePEM()), SealedKey: []byte("s"), Node: node}})
			continue
		}
		role := cluster.RoleData
		if strings.HasPrefix(name, "w") {
			role = cluster.RoleWitness
		}
		f.must(cluster.Command{AddToken: &cluster.Token{ID: name, Hash: []byte{1}, Role: role, Expires: began.Add(time.Hour)}})
		f.must(cluster.Command{AddNode: &cluster.AddNode{Token: name, Hash: []byte{1}, Node: node}})
	}
	return f
}

func (f *fakeNode) must(cmd cluster.Command) {
	f.t.Helper()
	if r := f.apply("test", cmd); r.Err() != nil {
		f.t.Fatal(r.Err())
	}
}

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
		f.t.Errorf("command %s: %v", entry, err)
	}
	return res
}

// work runs one step of the cluster's automatic actions.
func (f *fakeNode) work() {
	s := f.machine.State()
	for i := range s.Volumes {
		if v := &s.Volumes[i]; len(v.Former) > 0 {
			f.apply("", cluster.Command{MembersDone: &cluster.MembersDone{Volume: v.ID, Members: v.Members, Changes: v.Changes}})
			return
		}
	}
	for _, cmd := range s.Plan(s.Voters()) {
		f.apply("", cmd)
		return
	}
}

// able lists the nodes that can lead a volume, best first.
func able(s *cluster.State, v *cluster.Volume) []string {
	var names []string
	for _, standby := range []bool{false, true} {
		for _, m := range v.DataMembers() {
			if n := s.Node(m); n != nil && (n.Standby || n.Leaving) == standby {
				names = append(names, n.Name)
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

func (f *fakeNode) Status(_ context.Context, local bool) api.Status {
	f.work()
	s := f.machine.State()
	status := api.Status{
		Cluster: s.Name, ClusterID: s.ID, Node: "a", ID: 1, Role: "data", Release: "v1.2.3", Started: time.Now().Add(-26 * time.Hour), ClusterVersion: s.Version,
		Revision: s.Revision, ClusterLeader: "a", Nodes: []api.NodeStatus{}, Volumes: []api.VolumeStatus{},
	}
	status.Quorum = api.Quorum{Role: "leader", Term: 3, Serving: true, Majority: len(s.Voters())/2 + 1}
	for _, v := range s.Voters() {
		status.Quorum.Voters = append(status.Quorum.Voters, api.VoterStatus{Node: s.NodeName(v), ID: v})
	}
	if m := s.Maintenance; m != nil {
		status.Maintenance = m.Why + " until " + m.Until.UTC().Format(time.TimeOnly)
	}
	for i := range s.Nodes {
		n := &s.Nodes[i]
		state := api.NodeAnswers
		if n.Name == "a" {
			state = api.NodeSelf
		}
		status.Nodes = append(status.Nodes, api.NodeStatus{
			Name: n.Name, ID: n.Number, Role: string(n.Role), Peer: n.Peer, Zone: n.Zone, State: state, Release: n.Release, Standby: n.Standby, Leaving: n.Leaving,
			Expires: began.AddDate(1, 0, 0),
		})
	}
	for i := range s.Volumes {
		status.Volumes = append(status.Volumes, f.volume(s, &s.Volumes[i]))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.tweak != nil && !local {
		f.tweak(&status)
	}
	for i := range status.Quorum.Voters {
		v := &status.Quorum.Voters[i]
		at := slices.IndexFunc(status.Nodes, func(n api.NodeStatus) bool { return n.ID == v.ID })
		v.State = status.Nodes[at].State
	}
	for i := range status.Volumes {
		addReasons(&status, &status.Volumes[i])
	}
	for i := range status.Nodes {
		if n := &status.Nodes[i]; n.State == api.NodeSilent {
			n.AbsentFor = time.Hour
		}
	}
	alert.Fill(&status)
	return status
}

// addReasons adds the reasons that a leader would derive from its followers' other fields.
func addReasons(s *api.Status, v *api.VolumeStatus) {
	for i := range v.Replicas {
		r := &v.Replicas[i]
		var reasons placement.Reasons
		switch {
		case r.Node == v.Leader:
			r.Role = "leader"
			continue
		case r.Witness:
			reasons = placement.Witness
		case !r.Active:
			reasons = placement.Silent
		case r.Learner:
			reasons = placement.CatchingUp
		case !r.InSync:
			reasons = placement.Lagging
		}
		if report.InStandby(s, r.Node) {
			reasons |= placement.Standby
		}
		r.Reasons = append(r.Reasons, reasons.Explain(r.Node, config.Mount{})...)
	}
}

func (f *fakeNode) volume(s *cluster.State, v *cluster.Volume) api.VolumeStatus {
	candidates := able(s, v)
	f.mu.Lock()
	leader := f.leaders[v.Spec.Name]
	f.mu.Unlock()
	if n := s.NodeNamed(leader); n == nil || n.Standby || !slices.Contains(candidates, leader) {
		leader = candidates[0]
	}
	vs := api.VolumeStatus{
		Name: v.Spec.Name, ID: v.ID, Address: v.Spec.MountAddr().String(), Role: "leader", Leader: leader, Safety: api.SafetyFull, Term: 7,
		Serving: true, Copies: v.Spec.Copies, Exports: v.Spec.ExportPaths(), Prefer: v.Spec.Prefer, SizeBytes: uint64(v.Spec.Size), UsedBytes: 3 << 30,
		Space: api.SpaceStatus{FreeBytes: 10 << 30, TotalBytes: 100 << 30},
		Raft:  api.RaftStatus{Commit: 1200, Applied: 1199, First: 100, Last: 1201, LeaseMS: 150, Log: api.LogStatus{Segments: 3, Bytes: 192 << 20, LastSyncUS: 850}},
	}
	vs.ExportCount = len(vs.Exports)
	for _, e := range v.Spec.Exports {
		limits := e.Quota.Limits()
		vs.Published.Add(e.Path, &limits, e.Traits(), e.Refer != "")
	}
	for _, at := range mounts(&v.Spec) {
		vs.Addresses = append(vs.Addresses, api.AddressStatus{Address: at})
	}
	for _, m := range v.Members {
		name := s.NodeName(m)
		for _, at := range vs.Addresses {
			if name != leader {
				vs.Probes = append(vs.Probes, api.Answer{By: name, Address: at.Address, OK: true})
			}
		}
		vs.Members = append(vs.Members, name)
		role := "follower"
		if name == leader {
			role = "leader"
		}
		witness := s.Node(m) != nil && s.Node(m).Role == cluster.RoleWitness
		vs.Replicas = append(vs.Replicas, api.ReplicaStatus{Node: name, ID: m, Role: role, Match: 1201, Active: true, InSync: !witness, Witness: witness})
		if !witness {
			vs.Replicas[len(vs.Replicas)-1].Encrypted = config.EncryptedYes
		}
	}
	return vs
}

func (f *fakeNode) State(context.Context) (*cluster.State, error) {
	return f.machine.State().Public(), f.stateErr
}

func (f *fakeNode) Events(ctx context.Context, o api.EventOptions) ([]event.Event, error) {
	for {
		list := []event.Event{}
		for _, e := range f.machine.State().Events {
			if e.Seq > o.After {
				list = append(list, e)
			}
		}
		if len(list) > 0 || !o.Wait || !wait.Pause(ctx, time.Millisecond) {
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
	t := identity.NewToken(f.ca.Certificate)
	expires := f.now.Add(r.Lifetime)
	res := f.apply(by, cluster.Command{AddToken: &cluster.Token{ID: t.ID, Hash: t.Hash(), Role: cluster.Role(r.Role), Expires: expires, Replaces: r.Replaces}})
	return api.TokenResult{ID: t.ID, Token: t.String(), Expires: expires, Address: "10.0.0.11:7420"}, res.Err()
}

func (f *fakeNode) AdminCertificate(_ context.Context, _ string, r api.CertificateRequest) (api.CertificateResult, error) {
	cert, err := f.ca.SignAdmin([]byte(r.Request), r.Name, r.Lifetime, time.Now())
	if err != nil {
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return api.CertificateResult{Certificate: string(cert), CA: string(f.ca.CertificatePEM()), Serial: "1f2e3d", Expires: began.Add(r.Lifetime)}, nil
}

func (f *fakeNode) Replicate(_ context.Context, volume string, _ api.ReplicateRequest) (api.ReplicateResult, error) {
	return api.ReplicateResult{Volume: volume}, nil
}

func (f *fakeNode) Check(context.Context, string, api.None) (api.CheckResult, error) {
	return f.check, f.err
}

func (f *fakeNode) Transfer(volume, to string) (api.TransferResult, error) {
	s := f.machine.State()
	v := s.Volume(volume)
	switch {
	case f.err != nil:
		return api.TransferResult{}, f.err
	case v == nil:
		return api.TransferResult{}, api.Errorf(http.StatusNotFound, "there is no volume %q", volume)
	}
	from := f.volume(s, v).Leader
	for _, n := range able(s, v) {
		if to == "" && n != from {
			to = n
		}
	}
	if !slices.Contains(able(s, v), to) {
		return api.TransferResult{}, api.Errorf(http.StatusBadRequest, "there is no node %q", to)
	}
	f.mu.Lock()
	f.leaders[volume] = to
	f.mu.Unlock()
	return api.TransferResult{Volume: volume, From: from, To: to, Seconds: 0.0312}, nil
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
	return append(publicapi.Routes(publicapi.Backend{Env: env, Issuer: f, Checker: f, Repositories: fakeOffsite{}}),
		apiserver.Handle(peerapi.OpState, func(ctx context.Context, _ api.None) (*cluster.State, error) { return f.State(ctx) }),
		apiserver.Handle(peerapi.OpCommand, func(ctx context.Context, cmd cluster.Command) (cluster.Result, error) { return f.Do(ctx, "root", cmd) }),
		apiserver.HandleNamed(api.OpSnapshots, func(context.Context, string, api.SnapshotOptions) ([]api.Snapshot, error) { return nil, nil }),
		apiserver.Handle(api.OpEvents, f.Events),
		apiserver.Handle(api.OpDoctor, f.Doctor),
		apiserver.Handle(api.OpTop, f.Top),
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
	if !wait.Virtual() {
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
	ln, err := apiserver.Listen(f.context(), dir)
	if err != nil {
		f.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	caller := func(net.Conn) apiserver.Caller { return apiserver.Caller{Name: "root", Party: cluster.PartyLocal} }
	go func() { done <- apiserver.Serve(ctx, ln, f.routes(), caller, slog.New(slog.DiscardHandler)) }()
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
	var o, e bytes.Buffer
	code = execute(ctx, &options{release: "v1.2.3", in: in, out: &o, errOut: &e, progressDelay: time.Hour, poll: time.Millisecond}, args)
	return code, o.String(), e.String()
}

func (f *fakeNode) Recover(context.Context, api.RecoverRequest) (api.Recovery, error) {
	return f.recovery, f.err
}

// onLeader takes the steps of workflows on volumes without snapshots.
func (f *fakeNode) onLeader(ctx context.Context, op *api.Operation, volume string, options, result any) (err error) {
	switch op {
	case api.OpCheck.Operation:
		*result.(*api.CheckResult), err = f.check, f.err
	case peerapi.OpTransfer.Operation:
		*result.(*api.TransferResult), err = f.Transfer(volume, options.(api.MoveRequest).To)
	case peerapi.OpAwaitExport.Operation:
		s := f.Status(ctx, false)
		*result.(*string) = s.Volume(volume).ExportProblem(options.(peerapi.ExportRevision).Path)
	}
	return err
}

// fakeOffsite accepts every repository.
type fakeOffsite struct{}

func (fakeOffsite) CheckRepository(context.Context, *api.VolumeRequest, *config.Backup) ([]string, error) {
	return nil, nil
}
