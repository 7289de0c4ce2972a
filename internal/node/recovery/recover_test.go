package recovery

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peerapi/apitest"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
)

// world is node a's view of a cluster of nodes a, b and c. The cluster and its volume have had no
// leader for a minute, and the other nodes are not responding.
type world struct {
	ctx     context.Context // the test's context
	self    uint64
	state   cluster.State
	status  api.Status
	copies  map[uint64]api.LastCopy // by node; a node without an entry does not respond
	without uint64                  // a node that responds, but lists no copies
	elapsed func(time.Duration)     // changes the status as time passes
	refuse  error                   // the outcome of commands
	changes []string
}

const volumeID = 5

func newWorld(t *testing.T) *world {
	w := &world{ctx: t.Context(), self: 1, copies: map[uint64]api.LastCopy{}, elapsed: func(time.Duration) {}}
	w.status = api.Status{Node: "a", ID: 1, Volumes: []api.VolumeStatus{{Name: "main", UnservedFor: time.Minute}}}
	w.status.Quorum.Leaderless = time.Minute

	for i, name := range []string{"a", "b", "c"} {
		w.state.Nodes = append(w.state.Nodes,
			cluster.Node{Number: uint64(i + 1), Name: name, MaxVersion: clusterversion.ListsUnopened})
		w.status.Nodes = append(w.status.Nodes,
			api.NodeStatus{ID: uint64(i + 1), Name: name, State: api.NodeSilent, AbsentFor: time.Minute})
	}

	w.state.Volumes = []cluster.Volume{
		{ID: volumeID, Spec: config.VolumeSpec{Name: "main"}, Group: cluster.Group{Members: []uint64{1, 2, 3}}},
	}
	w.has(1, api.LastCopy{Term: 2, Index: 10})
	return w
}

// has brings a node up with a replica of the volume.
func (w *world) has(node uint64, replica api.LastCopy) {
	status := &w.status.Nodes[node-1]
	status.State = api.NodeAnswers
	if node == 1 {
		status.State = api.NodeSelf
	}

	replica.Volume = "main"
	replica.Group = volumeID
	replica.ID = node
	replica.Node = status.Name
	w.copies[node] = replica
}

func (w *world) State() *cluster.State { return &w.state }

func (w *world) Volume(name string) (*cluster.Volume, error) {
	if v := w.state.Volume(name); v != nil {
		return v, nil
	}
	return nil, errors.New("no such volume")
}

func (w *world) Do(_ context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	if w.refuse != nil {
		return cluster.Result{}, w.refuse
	}

	change := fmt.Sprintf("on %d: %v, whole %v", cmd.Recover.On, cmd.Recover.Volumes, cmd.Recover.Whole)
	w.changes = append(w.changes, change)
	return cluster.Result{}, nil
}

func (w *world) Client(node uint64, _ string) (*peerapi.Client, error) {
	return apitest.Client(w.ctx, func(struct{}) ([]api.LastCopy, error) {
		if c, ok := w.copies[node]; ok {
			return []api.LastCopy{c}, nil
		}
		if node == w.without {
			return nil, nil
		}
		return nil, apitest.ErrSilent
	}), nil
}

func (w *world) recover(ctx context.Context, request api.RecoverRequest) (api.Recovery, error) {
	began := time.Now()
	return New(Config{
		Self: w.self, Name: "a", Cluster: w, Peers: w,
		Status: func(context.Context) api.Status {
			w.elapsed(time.Since(began))
			return w.status
		},
		Copies: func() []api.LastCopy { return []api.LastCopy{w.copies[1]} },
		ContinueAlone: func(_ context.Context, _ string, volumes, whole []uint32) error {
			w.changes = append(w.changes, fmt.Sprintf("alone: %v, whole %v", volumes, whole))
			return nil
		},
	}).Recover(ctx, "root", request)
}

func TestRecover(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	const alone = "alone: [5], whole []"
	execute := api.RecoverRequest{Do: true}
	force := api.RecoverRequest{Do: true, Force: true}
	led := func(w *world) { w.status.Quorum.Leaderless = 0 }
	served := func(w *world) { w.status.Volumes[0] = api.VolumeStatus{Name: "main", Leader: "b", Role: "follower"} }
	copyAt := func(node uint64, c api.LastCopy) func(*world) { return func(w *world) { w.has(node, c) } }
	newer := copyAt(2, api.LastCopy{Term: 3, Index: 8})
	lacksFastPart := func(node int) func(*world) {
		return func(w *world) {
			w.status.Nodes[node-1].Disks = []api.DiskStatus{{Fast: &api.FastStatus{Path: "/srv/ssd", Failed: true}}}
		}
	}
	leavingC := func(voters ...string) func(*world) {
		return func(w *world) {
			w.state.Volumes[0].Group = cluster.Group{Members: []uint64{1}, Former: []uint64{3}}
			w.status.Volumes[0].Voting.Voters = voters
		}
	}
	restartingC := func(w *world) { w.status.Nodes[2].AbsentFor = 20 * time.Second }
	onlyStatusOfB := func(w *world) { w.status.Nodes[1].State = api.NodeAnswers }
	noCopyOnB := func(w *world) {
		onlyStatusOfB(w)
		w.without = 2
	}
	oldB := func(w *world) { w.state.Nodes[1].MaxVersion = clusterversion.ListsUnopened - 1 }
	onlyOnB := func(w *world) {
		w.state.Volumes[0].Members = []uint64{2}
		clear(w.copies)
	}
	rolledBack := api.RecoverRequest{Volume: "main", RolledBack: true, Do: true}
	type setup []func(*world)

	for _, tt := range []struct {
		name    string
		setup   setup
		request api.RecoverRequest
		change  string
		refusal string
		lost    bool
	}{
		{name: "last node", request: execute, change: alone},
		{name: "dry run"},
		{name: "dry run with force", request: api.RecoverRequest{Force: true}},
		{
			name:    "complete copy",
			setup:   setup{copyAt(1, api.LastCopy{Complete: true})},
			request: execute,
			change:  "alone: [5], whole [5]",
		},
		{
			name:    "damaged copy",
			setup:   setup{copyAt(1, api.LastCopy{Problem: "damaged"})},
			request: execute,
			change:  "alone: [], whole []",
			lost:    true,
		},
		{
			name:    "copy with known damage",
			setup:   setup{copyAt(1, api.LastCopy{Damaged: true})},
			request: execute,
			refusal: "on node a is damaged",
		},
		{
			name:    "known damage, forced",
			setup:   setup{copyAt(1, api.LastCopy{Damaged: true})},
			request: force,
			change:  alone,
		},
		{
			name:    "equal copy without the damage elsewhere",
			setup:   setup{copyAt(1, api.LastCopy{Damaged: true}), copyAt(2, api.LastCopy{})},
			request: execute,
			refusal: "node b has a newer or more complete copy",
		},
		{
			name:    "witness",
			setup:   setup{func(w *world) { w.self |= durable.WitnessBit }},
			request: force,
			refusal: "is a witness",
		},
		{name: "unknown volume", request: api.RecoverRequest{Volume: "mian", Do: true}, refusal: "no such volume"},
		{
			name:    "newer copy elsewhere",
			setup:   setup{newer},
			request: execute,
			refusal: "node b has a newer or more complete copy",
		},
		{name: "newer copy elsewhere, forced", setup: setup{newer}, request: force, change: alone},
		{
			name:    "equal copy elsewhere",
			setup:   setup{copyAt(2, api.LastCopy{Term: 2, Index: 10})},
			request: execute,
			change:  alone,
		},
		{
			name:    "served by a node that would be given up",
			setup:   setup{served},
			request: execute,
			refusal: "is served by node b",
		},
		{name: "only cut off", request: execute, refusal: "only this node is cut off", setup: setup{func(w *world) {
			spec := &w.state.Volumes[0].Spec
			spec.Listen = listener.Addr().String()
			spec.Address = config.Address{
				Kind: config.AddressIP,
				IP:   config.Prefix(netip.MustParsePrefix("127.0.0.1/8")),
			}
		}}},
		{name: "fencing is under way", request: execute, refusal: "is fencing node b", setup: setup{func(w *world) {
			w.status.Nodes[0].Faults = []api.Fault{{Kind: api.FaultPairFencing, Peer: "b"}}
		}}},
		{name: "an election succeeds", request: force, setup: setup{func(w *world) {
			w.elapsed = func(d time.Duration) {
				w.status.Quorum.Leaderless = time.Millisecond + d
				if d > lostAfter/2 {
					led(w)
					served(w)
				}
			}
		}}},
		{
			name:    "leadership keeps changing",
			setup:   setup{func(w *world) { w.status.Quorum.Leaderless = time.Second }},
			request: force,
			refusal: "leadership keeps changing",
		},
		{
			name:    "the volume is being taken over",
			setup:   setup{led, func(w *world) { w.status.Volumes[0].UnservedFor = time.Second }},
			request: force,
			refusal: "leadership keeps changing",
		},
		{
			name:    "a dead leader is remembered",
			request: execute,
			change:  "on 1: [5], whole []",
			setup: setup{led, served, func(w *world) {
				w.elapsed = func(d time.Duration) {
					if d > lostAfter/2 {
						w.status.Volumes[0] = api.VolumeStatus{Name: "main", UnservedFor: time.Minute}
					}
				}
			}},
		},
		{name: "a slow node", request: execute, refusal: "node b is still connected", setup: setup{func(w *world) {
			w.status.Nodes[1].Connected = true
		}}},
		{name: "a node has just lost power", request: execute, change: alone, setup: setup{func(w *world) {
			w.elapsed = func(d time.Duration) { w.status.Nodes[1].Connected = d < 3*time.Second }
		}}},
		{
			name:    "a node is restarting",
			setup:   setup{restartingC},
			request: execute,
			refusal: "c may only be restarting",
		},
		{name: "a node is restarting, forced", setup: setup{restartingC}, request: force, change: alone},
		{
			name:    "a member is restarting",
			setup:   setup{led, restartingC},
			request: execute,
			refusal: "c may only be restarting",
		},
		{
			name:    "a former member that votes is restarting",
			setup:   setup{led, leavingC("a", "c"), restartingC},
			request: execute,
			refusal: "c may only be restarting",
		},
		{
			name: "a node without a copy is restarting",
			setup: setup{led, restartingC, func(w *world) {
				w.state.Volumes[0].Members = []uint64{1, 2}
			}},
			request: execute,
			change:  "on 1: [5], whole []",
		},
		{
			name:    "a node does not list its copies",
			setup:   setup{onlyStatusOfB},
			request: execute,
			refusal: "b is up, but has not listed",
		},
		{
			name:    "a member does not list its copies",
			setup:   setup{led, onlyStatusOfB},
			request: execute,
			refusal: "b is up, but has not listed",
		},
		{
			name:    "the only usable copy may be on a restarting node",
			setup:   setup{led, copyAt(1, api.LastCopy{Problem: "damaged"}), restartingC},
			request: execute,
			refusal: "c may only be restarting",
			lost:    true,
		},
		{name: "a new address", request: execute, refusal: "not respond at 10.1.0.3:7420", setup: setup{func(w *world) {
			w.status.Nodes[2].NewPeer = "10.1.0.3:7420"
			w.status.Nodes[2].AbsentFor = 0
		}}},
		{name: "a wrong clock", request: execute, refusal: "compare the clocks", setup: setup{func(w *world) {
			w.status.Nodes[1].State = api.NodeExpired
		}}},
		{
			name:    "an unconfigured disk",
			request: execute,
			refusal: "node b is up, but lacks disk fast",
			setup: setup{led, func(w *world) {
				w.state.Volumes[0].Spec.Disk = "fast"
				w.status.Nodes[0].Disks = []api.DiskStatus{{Name: "fast"}}
				w.has(2, api.LastCopy{Problem: "gone"})
			}},
		},
		{name: "a missing disk", request: execute, refusal: "only not mounted", setup: setup{led, func(w *world) {
			w.state.Volumes[0].Spec.Disk = "fast"
			w.status.Nodes[0].Disks = []api.DiskStatus{{Name: "fast"}}
			w.status.Nodes[1].Disks = []api.DiskStatus{{Name: "fast", Failed: true}}
		}}},
		{
			name:    "a missing fast part",
			setup:   setup{led, lacksFastPart(2)},
			request: execute,
			refusal: "the fast part /srv/ssd of node b",
		},
		{
			name:    "the survivor's fast part is missing",
			setup:   setup{lacksFastPart(1), func(w *world) { clear(w.copies) }},
			request: execute,
			refusal: "the fast part /srv/ssd of node a",
			lost:    true,
		},
		{
			name:    "a copy that cannot be opened",
			setup:   setup{led, copyAt(2, api.LastCopy{Problem: "the disk is full", Unopened: true})},
			request: execute,
			refusal: "cannot open its copy: the disk is full",
		},
		{
			name:    "a copy cannot be opened without its fast part",
			setup:   setup{led, copyAt(2, api.LastCopy{Problem: "no disk", Unopened: true}), lacksFastPart(2)},
			request: execute,
			refusal: "if it is only not mounted",
		},
		{
			name: "the last copy cannot be opened",
			setup: setup{
				led,
				func(w *world) { clear(w.copies) },
				copyAt(1, api.LastCopy{Problem: "the disk is full", Unopened: true}),
			},
			request: execute,
			refusal: "cannot open its copy: the disk is full",
			lost:    true,
		},
		{
			name:    "the last copy lacks its disk",
			setup:   setup{led, onlyOnB, noCopyOnB, lacksFastPart(2)},
			request: execute,
			refusal: "if it is only not mounted",
			lost:    true,
		},
		{
			name:    "a copy that was rolled back lacks its disk",
			setup:   setup{led, onlyOnB, noCopyOnB, lacksFastPart(2)},
			request: rolledBack,
			refusal: "if it is only not mounted",
			lost:    true,
		},
		{
			name:    "a copy that was rolled back is on a slow node",
			setup:   setup{led, onlyOnB, onlyStatusOfB},
			request: rolledBack,
			refusal: "b is up, but has not listed",
			lost:    true,
		},
		{
			name:    "a member has lost its copy",
			setup:   setup{led, noCopyOnB},
			request: execute,
			change:  "on 1: [5], whole []",
		},
		{
			name:    "a member of an old release lists no copy",
			setup:   setup{led, noCopyOnB, oldB},
			request: execute,
			refusal: "node b may have the latest data",
		},
		{
			name:    "a node of an old release would be given up",
			setup:   setup{noCopyOnB, oldB},
			request: execute,
			refusal: "node b may have the latest data",
		},
		{
			name:    "a member may have gone back to an old release",
			setup:   setup{noCopyOnB, func(w *world) { w.status.Nodes[1].Release = "1.1.0" }},
			request: execute,
			refusal: "node b may have the latest data",
		},
		{
			name:    "a member of an old release lists a damaged copy",
			setup:   setup{led, copyAt(2, api.LastCopy{Problem: "damaged"}), oldB},
			request: execute,
			change:  "on 1: [5], whole []",
		},
		{name: "a node of an old release is lost", setup: setup{oldB}, request: execute, change: alone},
		{name: "the copy needs no fast part", setup: setup{lacksFastPart(1)}, request: execute, change: alone},
		{name: "an election with a long tick", request: force, setup: setup{func(w *world) {
			w.state.Timing.Tick = config.Duration(time.Second)
			w.elapsed = func(d time.Duration) {
				w.status.Quorum.Leaderless = time.Millisecond + d
				if d > 20*time.Second {
					led(w)
					served(w)
				}
			}
		}}},
		{name: "all is well", setup: setup{led, served}, request: force},
		{name: "the newest copy is chosen", setup: setup{led, newer}, request: execute, change: "on 2: [5], whole []"},
		{
			name:    "a damaged copy is passed over",
			setup:   setup{led, copyAt(2, api.LastCopy{Term: 9, Problem: "damaged"})},
			request: execute,
			change:  "on 1: [5], whole []",
		},
		{
			name:    "an incomplete copy is the last",
			setup:   setup{copyAt(1, api.LastCopy{MissingBytes: 4096})},
			request: execute,
			change:  alone,
		},
		{
			name:    "the newest copy is incomplete",
			setup:   setup{led, copyAt(2, api.LastCopy{Term: 9, MissingBytes: 4096})},
			request: execute,
			refusal: "lacks 4.0 KiB",
		},
		{
			name:    "no copy is usable",
			setup:   setup{led, copyAt(1, api.LastCopy{Problem: "damaged"})},
			request: execute,
			lost:    true,
		},
		{
			name:    "all members are up",
			setup:   setup{led, newer, copyAt(3, api.LastCopy{})},
			request: execute,
			refusal: "should continue automatically",
		},
		{
			name:    "a former member that votes is lost",
			setup:   setup{led, leavingC("a", "c")},
			request: execute,
			change:  "on 1: [5], whole []",
		},
		{
			name:    "a former member that no longer votes is lost",
			setup:   setup{led, leavingC("a")},
			request: execute,
			refusal: "should continue automatically",
		},
		{
			name:    "a former member lacks its disk",
			setup:   setup{led, leavingC("a", "c"), copyAt(3, api.LastCopy{Problem: "gone"}), lacksFastPart(3)},
			request: execute,
			refusal: "/srv/ssd",
		},
		{
			name:    "another volume is named",
			request: api.RecoverRequest{Volume: "db", Do: true},
			setup: setup{led, func(w *world) {
				w.state.Volumes = append(w.state.Volumes, cluster.Volume{ID: 6, Spec: config.VolumeSpec{Name: "db"}})
			}},
		},
		{
			name:    "the command fails",
			setup:   setup{led, func(w *world) { w.refuse = errors.New("no leader") }},
			request: execute,
			refusal: "no leader",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				for _, f := range tt.setup {
					f(w)
				}

				plan, err := w.recover(platform.With(t.Context(), platform.OS), tt.request)
				if tt.refusal == "" && err != nil {
					t.Errorf("the error is %v, want none", err)
				}
				if tt.refusal != "" && (err == nil || !strings.Contains(err.Error(), tt.refusal)) {
					t.Errorf("the error is %v, want %q", err, tt.refusal)
				}
				if got := strings.Join(w.changes, "; "); got != tt.change {
					t.Errorf("the change is %q, want %q", got, tt.change)
				}
				if slices.Contains(plan.Lost, "main") != tt.lost {
					t.Errorf("the lost volumes are %q; want main among them: %t", plan.Lost, tt.lost)
				}
				if plan.Survivor != "" && !slices.Equal(plan.Abandoned, []string{"b", "c"}) {
					t.Errorf("the nodes given up are %q, want b and c", plan.Abandoned)
				}
			})
		})
	}
}
