package groupvolumes

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/address"
	"holdfast/internal/network/link/linktest"
	"holdfast/internal/node/atrest"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
	"holdfast/test/alerttest"
)

// site is a cluster whose state the test controls. It has the group "disk", which holds volume 1.
type site struct {
	volumeserver.Host // only the methods defined below are called

	t       *testing.T
	changes *wait.Changes
	nodes   map[uint64]*Manager
	work    sync.WaitGroup
	at      time.Duration // the time of the last order
	data    datadir.Dir
	epochs  atomic.Uint64 // number of epochs started
	cutOff  atomic.Bool   // commands get no response

	mu    sync.Mutex
	state *cluster.State
}

func (s *site) Note(event.Event)            {}
func (s *site) Report(cluster.Report)       {}
func (s *site) Changed()                    { s.changes.Signal() }
func (s *site) PeerAddresses() []netip.Addr { return nil }
func (s *site) Run(f func(context.Context)) { s.work.Go(func() { f(s.t.Context()) }) }

func (s *site) State() *cluster.State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

func (s *site) Do(_ context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	if s.cutOff.Load() {
		return cluster.Result{}, errors.New("no answer")
	}
	if cmd.VolumeBegun != nil {
		s.change(func(state *cluster.State) { state.Volumes[0].Begun = true })
	}
	return cluster.Result{}, nil
}

func (s *site) Confirm(context.Context) (cluster.Confirmed, error) {
	if s.cutOff.Load() {
		return cluster.Confirmed{}, errors.New("no answer")
	}
	return cluster.Confirmed{State: s.State()}, nil
}

// change publishes a copy of the state that f has changed.
func (s *site) change(f func(state *cluster.State)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = s.state.WithoutSecrets()
	f(s.state)
	s.changes.Signal()
}

func (s *site) newEpoch(takeOver bool) volume.Epoch {
	return volume.Epoch{
		Now:      time.Now().UnixNano(),
		Random:   s.epochs.Add(1),
		Version:  s.State().Version,
		TakeOver: takeOver,
	}
}

// newSite returns a cluster with the nodes 1 and 2, neither of which holds the group.
func newSite(t *testing.T, version uint32) *site {
	listener, err := net.Listen("tcp", linktest.Loopback())
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	spec := config.NewVolume("v")
	spec.Group = "disk"
	spec.Address.Kind = config.AddressListen
	spec.Listen = listener.Addr().String()
	spec.Exports = []config.Export{config.NewExport("/data")}
	state := &cluster.State{
		ID:         "ours",
		Version:    version,
		NextVolume: 2,
		Volumes:    []cluster.Volume{{ID: 1, Handle: 1, Spec: spec}},
		Failover:   []cluster.FailoverGroup{{Spec: config.NewGroup("disk")}},
	}

	env := &site{t: t, changes: new(wait.Changes), nodes: map[uint64]*Manager{}, state: state}
	env.data.Path = t.TempDir()
	log := slog.New(slog.DiscardHandler)
	network := address.NewHost(platform.OS, log)
	t.Cleanup(func() {
		env.work.Wait()
		network.Close()
	})

	env.addNode(1, network, log)
	env.addNode(2, network, log)
	return env
}

// addNode starts a node's Manager, which runs until the test ends.
func (s *site) addNode(node uint64, network *address.Host, log *slog.Logger) {
	serverConfig := func(*cluster.Volume) *volumeserver.Config {
		return &volumeserver.Config{
			Meters:       activity.NewRecorder(log),
			Node:         volumeserver.Node{Number: node},
			Platform:     platform.OS,
			Log:          log,
			Network:      network,
			Neighbors:    monitor.NewNeighbors(platform.OS, s.Run, log),
			Metrics:      metrics.NewClients(volumeserver.OperationName),
			SegmentBytes: 4 << 20,
		}
	}

	s.nodes[node] = New(s.t.Context(), Config{
		Self:         node,
		Host:         s,
		Changes:      s.changes,
		Data:         &s.data,
		NewEpoch:     s.newEpoch,
		CacheBytes:   16 << 20,
		Log:          log,
		ServerConfig: serverConfig,
		Device:       func(_, _ string) atrest.Disk { return atrest.Disk{} },
	})
	s.t.Cleanup(s.nodes[node].Wait)
}

// newDir returns an empty directory that is marked as a group's storage.
func newDir(t *testing.T) string {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, datadir.GroupMark), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); wait.Pause(s.t.Context(), 10*time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("timed out after a minute of waiting until %s", what)
		}
	}
}

// order repeats an order until it is carried out, and returns the problem.
func (s *site) order(node uint64, want api.StorageState, dir string) (problem string) {
	s.t.Helper()
	s.await("it is "+string(want), func() bool {
		s.at++
		order := api.StorageOrder{Want: want, At: s.at, Dir: dir, Epoch: s.State().Failover[0].Epoch}
		status := s.nodes[node].Order(s.t.Context(), "disk", order)

		problem = status.Problem
		failed := status.State == api.StorageClosed && problem != ""
		return status.State == want || failed
	})
	return problem
}

// move assigns the group to a node and checks that opening the directory there reports the given
// problem, if any.
func (s *site) move(to uint64, dir, problem string) *volumeserver.Server {
	s.t.Helper()
	for node := range s.nodes {
		s.order(node, api.StorageClosed, "")
	}

	s.change(func(state *cluster.State) {
		state.Failover[0].Holder = to
		state.Failover[0].Epoch++
	})
	got := s.order(to, api.StorageOpen, dir)
	unexpected := problem == "" && got != ""
	if unexpected || !strings.Contains(got, problem) {
		s.t.Fatalf("node %d: the problem is %q, want %q", to, got, problem)
	}

	server, _ := s.nodes[to].Server(1)
	return server
}

func TestWrongStorage(t *testing.T) {
	right := newDir(t)
	empty := newDir(t)
	unmounted := t.TempDir()
	s := newSite(t, clusterversion.Newest)
	s.move(1, right, "")

	s.move(2, empty, "check that this is the right disk")
	if s.order(2, api.StorageOpen, right) == "" {
		t.Error("storage that has failed was opened again in the same epoch")
	}
	s.move(2, unmounted, "cannot access the volume directory")

	outsider := newSite(t, clusterversion.Newest)
	outsider.change(func(state *cluster.State) {
		state.ID = "theirs"
		state.Volumes = nil
	})
	outsider.move(1, right, "another cluster")
	s.move(2, right, "")
}

// TestBegunTwice loses the node that created the files before the cluster has recorded them.
func TestBegunTwice(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	s.move(1, dir, "")

	s.change(func(state *cluster.State) { state.Volumes[0].Begun = false })
	server := s.move(2, dir, "")
	if begun := s.State().Volumes[0].Begun; server == nil || !begun {
		_, err := s.nodes[2].Server(1)
		t.Errorf("the volume has a server: %t (%v), has begun: %t; want both", server != nil, err, begun)
	}
}

// TestLogIsKept opens a restored volume that has already been served, with a cluster state from
// before that.
func TestLogIsKept(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	first := s.move(1, dir, "").Raft().Status().First

	s.change(func(state *cluster.State) {
		state.Volumes[0].Begun = false
		state.Volumes[0].Restored = "backup"
	})
	if now := s.move(1, dir, "").Raft().Status().First; now != first {
		t.Errorf("the log begins at %d, want %d as before", now, first)
	}
}

// TestRollback checks that each loss starts exactly one new epoch, regardless of where and how
// often the volume is opened.
func TestRollback(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	for losses := range uint64(3) {
		s.change(func(state *cluster.State) { state.Volumes[0].RollbackMark = losses })
		s.move(1, dir, "")
		s.move(2, dir, "")
		if s.epochs.Load() != losses {
			t.Errorf("%d new epochs after %d losses, want one for each", s.epochs.Load(), losses)
		}
	}
}

func TestLeaveFails(t *testing.T) {
	dir := newDir(t)
	env := newSite(t, clusterversion.Newest)
	server := env.move(1, dir, "")
	leave := func(reserve config.Size, why string, copies int) {
		t.Helper()
		v := env.State().Volumes[0]
		v.Spec.Reserve = reserve
		err := env.nodes[1].Leave(t.Context(), "root", &v, 2)

		left, _ := os.ReadDir(env.data.Join(datadir.Restored))
		if err == nil || !strings.Contains(err.Error(), why) || len(left) != copies {
			t.Fatalf("got %v and the copies %v, want %q and %d copies", err, left, why, copies)
		}
	}

	leave(1<<60, "must stay free", 0)
	if !server.IsServing() {
		t.Error("the volume is not served after a refusal for lack of space, want no interruption")
	}

	env.cutOff.Store(true)
	leave(0, "no answer", 1)
	if env.move(1, dir, "") != nil {
		t.Error("the volume is served, although the cluster may have gone on with its copy")
	}

	env.cutOff.Store(false)
	env.await("it is served again", func() bool {
		server, _ := env.nodes[1].Server(1)
		return server != nil && server.IsServing()
	})
}

func TestOnlyTheHolder(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	s.move(1, dir, "")

	late := api.StorageOrder{Want: api.StorageOpen, At: s.at, Dir: dir, Epoch: 1}
	s.order(1, api.StorageClosed, "")
	if status := s.nodes[1].Order(t.Context(), "disk", late); status.State != api.StorageClosed {
		t.Errorf("after an order that was overtaken, the storage is %s, want %s", status.State, api.StorageClosed)
	}

	s.move(1, dir, "")
	s.change(func(state *cluster.State) { state.Failover[0].Holder = 0 })
	s.await("the node closes what is not its own", func() bool {
		return s.nodes[1].Order(t.Context(), "disk", api.StorageOrder{}).State == api.StorageClosed
	})
}

func TestDeletedWhileStopped(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	s.move(1, dir, "")
	s.order(1, api.StorageClosed, "")

	s.change(deleteVolume)
	s.move(2, dir, "")
	s.await("its files are gone", func() bool {
		left, _ := filepath.Glob(filepath.Join(dir, "*", "v-1*"))
		return len(left) == 0
	})
}

func deleteVolume(state *cluster.State) {
	state.Deleted = []string{state.Volumes[0].Stamp()}
	state.Volumes = nil
}

// TestForgotten has a recovered cluster reuse a volume's name and number for another volume, and
// then delete that volume.
func TestForgotten(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	s.move(1, dir, "")
	s.order(1, api.StorageClosed, "")

	first := s.State().Volumes
	s.change(func(state *cluster.State) {
		state.Volumes[0].Created = time.Now()
		state.Volumes[0].Begun = false
	})
	if s.move(2, dir, "") != nil {
		t.Error("the files of another volume are served")
	}

	s.change(deleteVolume)
	s.move(1, dir, "")
	if f := s.nodes[1].Faults("a"); len(f) != 1 || f[0].Kind != api.FaultStray {
		t.Errorf("the faults are %+v, want one of the kind %v", f, api.FaultStray)
	}
	alerttest.ExpectAlert(t, alerttest.OfFaults(s.nodes[1].Faults), "stray-volumes")

	s.change(func(state *cluster.State) { state.Volumes = first })
	s.move(2, dir, "")
}

func TestReleaseIsRetried(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	s.move(1, dir, "")

	obstacle := filepath.Join(dir, datadir.Released)
	for _, file := range []string{obstacle, filepath.Join(dir, "volumes/v-1", datadir.ReleaseMark)} {
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s.change(deleteVolume)
	s.await("the node says why", func() bool {
		f := s.nodes[1].Faults("a")
		return len(f) == 1 && f[0].Kind == api.FaultLeftover
	})
	alerttest.ExpectAlert(t, alerttest.OfFaults(s.nodes[1].Faults), "leftover-files")

	if err := os.Remove(obstacle); err != nil {
		t.Fatal(err)
	}
	s.await("it is released", func() bool {
		_, err := os.Stat(filepath.Join(obstacle, "v-1"))
		return err == nil && len(s.nodes[1].Faults("a")) == 0
	})
}

// TestNoElection checks that clients of a moving volume do not wait for an election, however long
// it would take.
func TestNoElection(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)
	s.change(func(state *cluster.State) {
		state.Timing = config.Timing{Tick: config.Duration(20 * time.Millisecond), Election: 10000}
	})
	s.move(1, dir, "")
	s.move(2, dir, "")
}

// TestFailedVolumeLeavesStorageOpen checks that only a disk fault makes a node release the storage
// and the other volumes on it.
func TestFailedVolumeLeavesStorageOpen(t *testing.T) {
	dir := newDir(t)
	s := newSite(t, clusterversion.Newest)

	s.move(1, dir, "").Raft().Fail(errors.New("a bad entry"))
	s.await("the volume has stopped", func() bool {
		_, err := s.nodes[1].Server(1)
		return err != nil && strings.Contains(err.Error(), "a bad entry")
	})
	if problem := s.order(1, api.StorageOpen, dir); problem != "" {
		t.Errorf("after a bad entry the storage has the problem %q, want none", problem)
	}

	s.move(2, dir, "").Raft().Fail(syscall.EIO)
	if problem := s.order(2, api.StorageOpen, dir); !strings.Contains(problem, syscall.EIO.Error()) {
		t.Errorf("after an I/O error the problem is %q, want %q in it", problem, syscall.EIO.Error())
	}
}
