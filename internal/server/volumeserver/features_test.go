package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/address"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/monitor"
	"holdfast/test/bubble"
)

// soloHost is the node of a volume with one replica.
type soloHost struct {
	Host  // only the methods below are called
	ctx   context.Context
	state atomic.Pointer[cluster.State]
	ticks replica.Ticks
}

func (h *soloHost) State() *cluster.State       { return h.state.Load() }
func (h *soloHost) Note(event.Event)            {}
func (h *soloHost) Report(cluster.Report)       {}
func (h *soloHost) Changed()                    {}
func (h *soloHost) PeerAddresses() []netip.Addr { return nil }
func (h *soloHost) Run(f func(context.Context)) { go f(h.ctx) }

func (h *soloHost) Confirm(context.Context) (cluster.Confirmed, error) {
	return cluster.Confirmed{State: h.State()}, nil
}

func (h *soloHost) NewReplica(_ *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	cfg.ID = 1
	cfg.Peers = []transport.MemberID{1}
	cfg.Group = "solo"
	cfg.Fresh = true
	cfg.Solitary = true
	cfg.Ticks = &h.ticks
	return replica.New(cfg)
}

const soloAddress = "127.0.0.1:2049"

// soloVolume returns the arguments of Open for a new volume on a simulated machine.
func soloVolume(t *testing.T, plugins ...feature.Plugin) (context.Context, *cluster.Volume, *Config) {
	ctx := platformtest.Local(t)
	machine := platform.From(ctx)
	log := slog.New(slog.DiscardHandler)
	dir := t.TempDir()

	spec := config.NewVolume("v")
	spec.Group = "disk" // its members are then not adjusted
	spec.Address.Kind = config.AddressListen
	spec.Listen = soloAddress
	state := &cluster.State{
		ID:      "c",
		Version: clusterversion.Newest,
		Volumes: []cluster.Volume{{ID: 1, Handle: 1, Spec: spec}},
	}

	host := &soloHost{ctx: ctx}
	host.state.Store(state)
	network := address.NewHost(machine, log)
	t.Cleanup(func() { _ = network.Close() })

	return ctx, &state.Volumes[0], &Config{
		Platform:     machine,
		Host:         host,
		Node:         Node{Number: 1, Name: "a"},
		Dir:          filepath.Join(dir, "v"),
		Log:          log,
		Disk:         &capacity.Disk{Data: dir, Log: log},
		Fail:         func(error) {},
		Network:      network,
		Neighbors:    monitor.NewNeighbors(machine, host.Run, log),
		Features:     plugins,
		SegmentBytes: 4 << 20,
		Caches:       NewCaches(16 << 20),
		Metrics:      metrics.NewClients(OperationName),
		Meters:       activity.NewRecorder(log),
		Begin:        func(*ReplicaFiles) error { return nil },
	}
}

func openSolo(t *testing.T, plugins ...feature.Plugin) (*Server, *cluster.Volume) {
	t.Helper()
	ctx, v, cfg := soloVolume(t, plugins...)
	server, err := Open(ctx, v, cfg)
	if err != nil {
		t.Fatalf("Open failed: %v", err)
	}
	return server, v
}

func closeSolo(t *testing.T, server *Server) {
	t.Helper()
	if err := server.Close(); err != nil {
		t.Errorf("Close failed: %v", err)
	}
}

// settle is enough virtual time for an election, and for a recorder's goroutines to end.
const settle = 10 * time.Second

// recorder is a plugin and its feature. Its goroutines take different times to end, which fixes
// their order and exposes a server that does not wait for them.
type recorder struct {
	name    string
	replica *feature.Replica
	ticks   atomic.Int32

	mu    sync.Mutex
	calls []string
}

func (r *recorder) record(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls = append(r.calls, fmt.Sprintf(format, args...))
}

// expect checks the calls since it was last called.
func (r *recorder) expect(t *testing.T, want ...string) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()

	if !slices.Equal(r.calls, want) {
		t.Errorf("the feature got the calls %q, want %q", r.calls, want)
	}
	r.calls = nil
}

func (r *recorder) Open(_ context.Context, handle *feature.Replica) feature.Feature {
	r.replica = handle
	r.record("Open")
	return r
}

func (r *recorder) Routes(*feature.Node) []apiserver.Route { return nil }

func (r *recorder) Run(ctx context.Context) {
	r.replica.Go(func() { r.endAfter(ctx, 3*time.Second, "Go") })
	r.endAfter(ctx, 2*time.Second, "Run")
}

func (r *recorder) Prepare(context.Context) { r.record("Prepare, serving: %v", r.replica.IsServing()) }

func (r *recorder) Lead(ctx context.Context) {
	r.record("Lead, serving: %v", r.replica.IsServing())
	r.endAfter(ctx, time.Second, "Lead")
}

func (r *recorder) endAfter(ctx context.Context, delay time.Duration, name string) {
	<-ctx.Done()
	time.Sleep(delay)
	r.record("%s ends", name)
}

func (r *recorder) Tick() { r.ticks.Add(1) }

func (r *recorder) Configure() { r.record("Configure, size: %d", uint64(r.replica.Spec().Size)) }

func (r *recorder) Describe(status *api.VolumeStatus, leads bool) {
	r.record("Describe, leads: %v", leads)
	status.Backups = append(status.Backups, api.BackupStatus{Name: r.name})
}

func (r *recorder) Close() { r.record("Close") }

func statusOf(server *Server, v *cluster.Volume) *api.VolumeStatus {
	status := new(api.VolumeStatus)
	server.Describe(status, server.host.State(), v, new(server.Raft().Status()))
	return status
}

func TestFeatureLifeCycle(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		plugin := new(recorder)
		server, v := openSolo(t, plugin)
		plugin.expect(t, "Open")

		server.Start()
		time.Sleep(settle)
		synctest.Wait()
		plugin.expect(t, "Prepare, serving: false", "Lead, serving: true")
		if got := plugin.ticks.Load(); got != 10 {
			t.Errorf("the feature got %d ticks in 10 seconds, want 10", got)
		}

		server.Configure()
		plugin.expect(t)
		resized := *v
		resized.Spec.Size = 1_000_000_000
		server.host.(*soloHost).state.Store(&cluster.State{
			Version: server.host.State().Version,
			Nodes:   server.host.State().Nodes,
			Volumes: []cluster.Volume{resized},
		})
		server.Configure()
		plugin.expect(t, "Configure, size: 1000000000")

		// A single member never loses an election, so these events stand in for one.
		term := server.Raft().Status().Term
		server.event(core.Event{Kind: core.LeaderLost, Term: term})
		time.Sleep(settle)
		plugin.expect(t, "Lead ends")
		server.event(core.Event{Kind: core.LeaderReady, Term: term, Succession: new(core.Succession)})
		time.Sleep(settle)
		plugin.expect(t, "Prepare, serving: false", "Lead, serving: true")

		closeSolo(t, server)
		plugin.expect(t, "Lead ends", "Run ends", "Go ends", "Close")

		err := plugin.replica.Use(t.Context(), func(context.Context) error { return nil })
		if api.HTTPStatus(err) != http.StatusServiceUnavailable {
			t.Errorf("Use after Close returned %v, want status 503", err)
		}
	})
}

func TestFeatureOfServerThatNeverStarts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		plugin := new(recorder)
		server, _ := openSolo(t, plugin)
		closeSolo(t, server)
		plugin.expect(t, "Open", "Close")
	})
}

// refusingHost cannot create a member of a Raft group.
type refusingHost struct{ Host }

var errRefused = errors.New("refused by the test")

func (refusingHost) NewReplica(*cluster.Volume, replica.Config) (*replica.Replica, error) {
	return nil, errRefused
}

func TestFailedOpenReachesNoFeature(t *testing.T) {
	for name, spoil := range map[string]func(*Config){
		"without parts":    func(c *Config) { c.Begin = func(*ReplicaFiles) error { return errRefused } },
		"without a member": func(c *Config) { c.Host = refusingHost{c.Host} },
	} {
		bubble.Test(t, func(t *testing.T) {
			plugin := new(recorder)
			ctx, v, cfg := soloVolume(t, plugin)
			spoil(cfg)

			if _, err := Open(ctx, v, cfg); !errors.Is(err, errRefused) {
				t.Errorf("%s: Open returned %v, want %v", name, err, errRefused)
			}
			plugin.expect(t)
		})
	}
}

func TestFeaturesInStatus(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		first := &recorder{name: "first"}
		server, v := openSolo(t, first, &recorder{name: "second"})
		defer closeSolo(t, server)
		server.Start()
		time.Sleep(settle)

		added := statusOf(server, v).Backups
		if len(added) != 2 || added[0].Name != "first" {
			t.Errorf("the features added %+v, want first and second", added)
		}
		first.expect(t, "Open", "Prepare, serving: false", "Lead, serving: true", "Describe, leads: true")

		for _, err := range []error{errRefused, nil} {
			first.replica.ReportFault(api.FaultNotInEffect, "the recorder", err)
			faults := statusOf(server, v).Faults
			shown := slices.ContainsFunc(faults, func(f api.Fault) bool { return f.Setting == "the recorder" })
			if want := err != nil; shown != want {
				t.Errorf("after reporting %v, the status has the fault: %v, want %v", err, shown, want)
			}
		}
	})
}

func TestPanicOfFeatureStopsReplica(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		plugin := new(recorder)
		server, _ := openSolo(t, plugin)
		server.Start()
		time.Sleep(settle)

		plugin.replica.Go(func() { panic("a bug") })
		time.Sleep(settle)
		if server.IsServing() {
			t.Error("the replica is serving, want it stopped")
		}
		if err := server.Close(); err == nil {
			t.Error("Close returned nil, want the panic")
		}
	})
}

// fixedPacer is either outrun by all clients or by none.
type fixedPacer struct {
	feature.Base
	name   string
	outrun bool
}

func (p fixedPacer) OutrunBy(netip.Addr) bool { return p.outrun }

func (p fixedPacer) WaitName() string { return p.name }

func (p fixedPacer) Delay(netip.Addr) {
	if p.outrun {
		time.Sleep(time.Second)
	}
}

func TestRequestWaitsForEveryPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		features := new(featureSet)
		features.add(feature.Base{})
		features.add(fixedPacer{name: "idle"})
		if _, outrun := features.outrunBy(netip.Addr{}); outrun {
			t.Error("the request must wait for an idle pacer, want it to proceed")
		}

		features.add(fixedPacer{name: "busy", outrun: true})
		features.add(fixedPacer{name: "also busy", outrun: true})
		r := &request{owner: &requests{environment: environment{ctx: t.Context()}, features: features}}
		r.pacer, _ = features.outrunBy(netip.Addr{})
		r.owner.await(r, awaitFeature)

		const want = "busy 2s, disk read 1s"
		if got := delaysText(r.delays(3*time.Second, nil)); got != want {
			t.Errorf("the log of slow requests says %q, want %q", got, want)
		}
	})
}
