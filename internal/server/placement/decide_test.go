package placement

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/peerreport"
)

const a, b, c = 1, 2, 3

// world is a healthy volume on nodes a, b and c, led by a.
type world struct {
	now     time.Time
	term    uint64
	state   cluster.State
	volume  cluster.Volume
	reports [c + 1]peerreport.Report
	peers   [c + 1]core.PeerStatus
	network *reach.Observation
	stall   serving.Stall
	history History

	commit, applied uint64 // on the leader
	allowance       time.Duration
}

func newWorld() *world {
	w := &world{now: time.Unix(1e9, 0), term: 1}
	w.volume.Spec.Name = "main"
	w.volume.Members = []uint64{a, b, c}

	for i, name := range []string{"a", "b", "c"} {
		node := uint64(i + 1)
		w.state.Nodes = append(w.state.Nodes, cluster.Node{Number: node, Name: name})
		w.reports[node] = peerreport.Report{Reaches: 3}
		w.peers[node] = core.PeerStatus{
			ID:       transport.MemberID(node),
			Voter:    true,
			Active:   true,
			InSync:   true,
			Ready:    true,
			Complete: true,
		}
		w.see(node, reach.View{Up: true})
	}
	return w
}

// see sets the view of the client network that a node reports.
func (w *world) see(node uint64, v reach.View) { w.reports[node].View = string(v.Encode()) }

// facts returns what node a knows as the leader.
func (w *world) facts() *Facts {
	status := core.Status{ID: a, Term: w.term, Commit: w.commit, Applied: w.applied, Peers: slices.Clone(w.peers[b:])}
	for i := range status.Peers {
		status.Peers[i].Report = w.reports[b+i].Encode()
	}

	f := Gather(w.now, &w.state, &w.volume, &w.reports[a], &status)
	f.Network = w.network
	f.Stall = w.stall
	f.Allowance = w.allowance
	f.MarkOutdated(2 /* due */)
	return f
}

func (w *world) decide() Decision {
	f := w.facts()
	w.history.Observe(f)
	return Decide(f, &w.history)
}

// moved carries out a decision and makes node a the leader again.
func (w *world) moved(d Decision) {
	w.history.NoteMove(w.now, d)
	w.term++
}

// obstacle returns a fault that makes a node report the given obstacles.
func obstacle(reasons Reasons) func(*world, uint64) {
	return func(w *world, node uint64) { w.reports[node].Obstacles |= uint64(reasons) }
}

// faults maps each reason to a function that causes it on a node.
var faults = map[Reasons]func(w *world, node uint64){
	FullDisk:    obstacle(FullDisk),
	SlowDisk:    obstacle(SlowDisk),
	Starved:     obstacle(Starved),
	Outdated:    func(w *world, node uint64) { w.reports[node].Count = 1 },
	Standby:     func(w *world, node uint64) { w.state.Node(node).Standby = true },
	Leaving:     func(w *world, node uint64) { w.state.Node(node).Leaving = true },
	Partial:     obstacle(Partial),
	Stalled:     obstacle(Stalled),
	Shunned:     obstacle(Shunned),
	Unpublished: obstacle(Unpublished),
	Lagging:     func(w *world, node uint64) { w.peers[node].InSync = false },
	Isolated:    obstacle(Isolated),
	Incomplete:  func(w *world, node uint64) { w.reports[node].Missing = 1 },
	Damaged:     func(w *world, node uint64) { w.reports[node].Damaged = true },
	NoCarrier:   obstacle(NoCarrier),
	NoNetwork:   obstacle(NoNetwork),
	PortTaken:   obstacle(PortTaken),
	Rebuilding:  func(w *world, node uint64) { w.volume.Rebuild = append(w.volume.Rebuild, node) },
	DiskHangs:   func(w *world, node uint64) { w.peers[node].DiskHangs = true },
	CatchingUp:  func(w *world, node uint64) { w.peers[node].Ready = false },
	Silent:      func(w *world, node uint64) { w.peers[node].Active = false },
}

// freeze makes the leader stop answering requests.
func freeze(w *world) {
	w.stall = serving.Stall{Waiting: 1, Oldest: serving.NoProgressTimeout, NoProgress: serving.NoProgressTimeout}
}

// unplug pulls the leader's cable to the clients.
func unplug(w *world) { w.network = &reach.Observation{Obstacles: "no carrier"} }

// breakPath makes the leader's path lose large packets, while that of node b is clear.
func breakPath(w *world) {
	w.network = &reach.Observation{Leader: reach.Leader{Up: true, Paths: reach.Paths{Near: reach.PathLargeLost}}}
	w.see(b, reach.View{Up: true, Paths: reach.Paths{Near: reach.PathClear}})
}

// TestSuccessor gives b one reason at a time while c is silent, and lists the reasons with which b
// still takes over.
func TestSuccessor(t *testing.T) {
	decide := func(change func(*world)) func(*world) Decision {
		return func(w *world) Decision {
			change(w)
			w.decide()
			w.now = w.now.Add(time.Minute)
			return w.decide()
		}
	}
	request := func(node uint64) func(*world) Decision {
		return func(w *world) Decision {
			decision, _ := DecideRequest(w.facts(), node)
			return decision
		}
	}

	const (
		minor = FullDisk | SlowDisk | Starved
		past  = Stalled | Shunned | Unpublished
		away  = Standby | Leaving | Partial | Outdated
	)
	for _, tt := range []struct {
		name   string
		decide func(*world) Decision
		cause  Cause
		with   Reasons
	}{
		{"standby", decide(func(w *world) { faults[Standby](w, a) }), Evacuation, minor},
		{"removal", decide(func(w *world) { w.volume.Members = []uint64{b, c} }), Evacuation, minor},
		{"a failing agent", decide(func(w *world) { faults[Unpublished](w, a) }), Publication, minor},
		{"old settings", decide(func(w *world) { faults[Outdated](w, a) }), Obsolescence, minor},
		{"move", request(0), Requested, minor},
		{"move to b", request(b), Requested, minor | past},
		{"failback", decide(func(w *world) {
			w.volume.Spec.Prefer = []string{"b"}
			w.volume.Spec.Failback.Policy = config.FailbackAuto
		}), Failback, 0},
		{"fewer links", decide(func(w *world) { w.reports[a].Reaches = 2 }), Connectivity, 0},
		{"damage", decide(func(w *world) { faults[Damaged](w, a) }), Unsound, minor | past | away},
		{"incomplete", decide(func(w *world) { faults[Incomplete](w, a) }), Unsound, minor | past | away},
		{"rebuild", decide(func(w *world) { faults[Rebuilding](w, a) }), Rebuild, minor | past | away},
		{"no carrier", decide(unplug), Unreachable, minor | past | away},
		{"broken path", decide(breakPath), Suspect, minor | past},
		{
			"one slow request",
			decide(func(w *world) { w.stall.Oldest = slowTimeout }),
			Slow,
			minor | past | away,
		},
		{
			"no answers",
			decide(func(w *world) { w.stall.NoProgress = frozenTimeout }),
			Frozen,
			minor | past | away | Lagging | Isolated | Incomplete | Damaged,
		},
		{
			"shutdown", func(w *world) Decision { return BeforeShutdown(w.facts(), "it is stopping") },
			Shutdown, minor | past | Lagging | Outdated,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld()
			faults[Silent](w, c)
			if d := tt.decide(w); d.To != b || d.Cause != tt.cause || d.Why == "" {
				t.Errorf("with b fit: got %+v, want an explained move to b with the cause %v", d, tt.cause)
			}

			for reason, fault := range faults {
				w := newWorld()
				faults[Silent](w, c)
				fault(w, b)
				tolerated := reason&tt.with != 0
				if d := tt.decide(w); (d.To == b) != tolerated || d.To == c {
					t.Errorf("when %s: got %+v; want no move to c, and one to b: %v",
						w.facts().describe(b, reason), d, tolerated)
				}
			}
		})
	}
}

// TestOneAnswer checks that the status agrees with the decisions. The command line accepts a
// standby exactly when the leader then finds a successor, and a refusal gives the same reason as
// the status.
func TestOneAnswer(t *testing.T) {
	if len(faults) != len(descriptions)-1 { // all but Witness
		t.Fatalf("the test has %d faults, want %d: one for each reason but Witness", len(faults), len(descriptions)-1)
	}

	for reason, fault := range faults {
		w := newWorld()
		faults[Silent](w, c)
		faults[Standby](w, a)
		fault(w, b)

		status := api.ReplicaStatus{
			Active:  true,
			InSync:  true,
			Reasons: w.facts().Other(b).Reasons.Explain("b", config.Mount{}),
		}
		if got := w.facts().Other(b).Reasons; got != reason || len(status.Reasons) != 1 {
			t.Fatalf("reasons %b, want %b; the status has %v", got, reason, status.Reasons)
		}

		text := status.Reasons[0].Text
		requested, _ := DecideRequest(w.facts(), 0)
		for _, d := range []Decision{w.decide(), requested} {
			if (d.To == b) != status.Eligible() {
				t.Errorf("%s: got %+v; want a move to b, as in the status: %v", text, d, status.Eligible())
			}
			if d.To == 0 && !strings.Contains(d.Why, text) {
				t.Errorf("the refusal says %q, want %q in it", d.Why, text)
			}
		}
	}
}

func TestChoice(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(w *world)
		want   uint64
	}{
		{"nothing is wrong", func(*world) {}, 0},
		{"the preferred node", func(w *world) {
			faults[Standby](w, a)
			w.volume.Spec.Prefer = []string{"c"}
		}, c},
		{"a fit node before a preferred one", func(w *world) {
			faults[Standby](w, a)
			faults[SlowDisk](w, c)
			w.volume.Spec.Prefer = []string{"c"}
		}, b},
		{"standby before a node that clients did not reach", func(w *world) {
			unplug(w)
			faults[Shunned](w, b)
			faults[Standby](w, c)
		}, c},
		{"a fit node before a starved one", func(w *world) {
			faults[Standby](w, a)
			faults[Starved](w, b)
		}, c},
		{"a starved node before one that clients did not reach", func(w *world) {
			unplug(w)
			faults[Shunned](w, b)
			faults[Starved](w, c)
		}, c},
		{"the longest log after a stall", func(w *world) {
			freeze(w)
			w.peers[c].Match = 9
		}, c},
		{"the node that reaches most", func(w *world) {
			unplug(w)
			w.see(c, reach.View{Up: true, Reached: []reach.ID{7}})
		}, c},
		{"a network that all lack is no reason", func(w *world) {
			faults[Standby](w, a)
			for node := uint64(a); node <= c; node++ {
				faults[Partial](w, node)
			}
		}, b},
		{"nor is it a cause", func(w *world) {
			w.network = &reach.Observation{Leader: reach.Leader{Up: true, Partial: true}}
			for node := uint64(a); node <= c; node++ {
				faults[Partial](w, node)
			}
		}, 0},
		{"manual failback", func(w *world) { w.volume.Spec.Prefer = []string{"c"} }, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld()
			tt.change(w)
			if d := w.decide(); d.To != tt.want || d.Why == "" {
				t.Errorf("got %+v, want node %d and an explanation", d, tt.want)
			}
		})
	}
}

// TestBetterOff checks when a leader whose requests are stuck gives way, and to which node.
func TestBetterOff(t *testing.T) {
	const soon, soonIfSlow = serving.NoProgressTimeout, serving.OldestTimeout
	for _, tt := range []struct {
		name         string
		change       func(w *world)
		to           uint64
		frozen, slow time.Duration
	}{
		{"the others are well", func(*world) {}, b, soon, soonIfSlow},
		{"a longer timing", func(w *world) { w.allowance = time.Second }, b, soon + time.Second, 3 * time.Second},
		{"one is starved", func(w *world) { faults[Starved](w, b) }, c, soon, soonIfSlow},
		{"one disk has hung", func(w *world) { w.peers[b].DiskDistrusted = true }, c, soon, soonIfSlow},
		{"both are starved", func(w *world) {
			faults[Starved](w, b)
			faults[Starved](w, c)
		}, b, frozenTimeout, slowTimeout},
		{"the leader is starved", func(w *world) { faults[Starved](w, a) }, b, frozenTimeout, slowTimeout},
		{"the last move was futile", func(w *world) { faults[Stalled](w, b) }, c, frozenTimeout, slowTimeout},
		{"entries are costly for all", func(w *world) {
			w.commit = 9
			w.peers[b].Applied = 3
		}, b, frozenTimeout, slowTimeout},
		{"one keeps up", func(w *world) {
			w.commit = 9
			w.peers[c].Applied = 9
		}, c, soon, soonIfSlow},
		{"a read hangs beside writes", func(w *world) {
			w.applied = w.commit
			w.commit++
		}, b, soon, soonIfSlow},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for cause, want := range map[Cause]time.Duration{Frozen: tt.frozen, Slow: tt.slow} {
				w := newWorld()
				var d Decision
				for d.To == 0 && w.stall.Oldest < time.Minute {
					w.now = w.now.Add(serving.WatchInterval)
					w.stall.Oldest += serving.WatchInterval
					if cause == Frozen {
						w.stall.NoProgress = w.stall.Oldest
					}
					tt.change(w)
					d = w.decide()
				}

				if d.To != tt.to || d.Cause != cause || w.stall.Oldest != want {
					t.Errorf("got %+v after %v, want a move to node %d with the cause %v after %v",
						d, w.stall.Oldest, tt.to, cause, want)
				}
			}
		})
	}
}

func TestRequestWaits(t *testing.T) {
	for reason, fault := range faults {
		w := newWorld()
		fault(w, b)
		if d, waitable := DecideRequest(w.facts(), b); waitable != (reason&(Transient|Outdated) != 0) {
			t.Errorf("%+v: waitable is %v, want %v", d, waitable, !waitable)
		}
	}
}

// TestDelays checks that the timer of a cause that must persist restarts after an interruption.
func TestDelays(t *testing.T) {
	for name, tt := range map[string]struct {
		set   func(w *world)
		delay time.Duration
	}{
		"failback": {func(w *world) {
			w.volume.Spec.Prefer = []string{"b"}
			w.volume.Spec.Failback = config.Failback{Policy: config.FailbackAuto, After: config.Duration(time.Minute)}
		}, time.Minute},
		"links": {func(w *world) {
			w.reports[a].Reaches = 2
			w.reports[c].Reaches = 2
		}, linkDelay},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			tt.set(w)
			w.decide()

			w.now = w.now.Add(tt.delay - time.Second)
			w.peers[b].Active = false
			w.decide()
			w.peers[b].Active = true

			began := w.now
			for w.decide().To == 0 && w.now.Sub(began) < time.Hour {
				w.now = w.now.Add(time.Second)
			}
			if got := w.now.Sub(began); got != tt.delay {
				t.Errorf("moved after %v, want %v", got, tt.delay)
			}
		})
	}
}

// TestBackoff lets a fault follow leadership around for an hour.
func TestBackoff(t *testing.T) {
	for name, fault := range map[string]func(*world){
		"no carrier": unplug, "no answers": freeze, "broken path": breakPath,
		"one slow request": func(w *world) { w.stall.Oldest = serving.OldestTimeout },
		"fewer links":      func(w *world) { w.reports[a].Reaches = 2 },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			fault(w)

			moves := 0
			for end := w.now.Add(time.Hour); w.now.Before(end); w.now = w.now.Add(time.Second) {
				if d := w.decide(); d.To != 0 {
					w.moved(d)
					moves++
				}
			}
			if moves < 5 || moves > 15 {
				t.Errorf("%d moves in an hour, want 5 to 15", moves)
			}

			w.now = w.now.Add(betweenMoves.longest + forgetAfter)
			w.decide()
			w.now = w.now.Add(linkDelay)
			d := w.decide()
			w.moved(d)
			if pause := w.history.pause(w.now, d.Cause); d.To == 0 || pause > betweenMoves.first {
				t.Errorf("long after the last move: got %+v, then a pause of %v; want a move and at most %v",
					d, pause, betweenMoves.first)
			}
		})
	}
}

// TestPulledCables checks that the reaction to a pulled cable is not delayed by earlier faults that
// have cleared, or by a fault that a client provokes.
func TestPulledCables(t *testing.T) {
	w := newWorld()
	for range 20 {
		breakPath(w)
		if d := w.decide(); d.To != 0 {
			w.moved(d)
		}

		w.network = nil
		w.decide()
		w.now = w.now.Add(stableMargin + time.Second)

		unplug(w)
		d := w.decide()
		if d.To == 0 {
			t.Fatalf("after a pulled cable: got %+v, want a move at once", d)
		}
		w.moved(d)
	}
}

func TestObstacles(t *testing.T) {
	cutOff := func(w *world) {
		w.network = &reach.Observation{Leader: reach.Leader{Up: true, Lost: []reach.ID{7}}}
		w.see(b, reach.View{Up: true, Reached: []reach.ID{7}})
	}
	for name, tt := range map[string]struct {
		fault func(*world)
		want  Reasons
		lasts time.Duration
	}{
		"a member sees its own carrier": {unplug, 0, time.Minute},
		"cut off":                       {cutOff, Shunned, whileShunned.first},
		"cut off while short of CPU": {func(w *world) {
			cutOff(w)
			faults[Starved](w, a)
		}, 0, time.Minute},
		"no answers": {freeze, Stalled, whileStalled.first},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			tt.fault(w)
			for _, lasts := range []time.Duration{tt.lasts, 2 * tt.lasts} {
				w.moved(w.decide())
				w.now = w.now.Add(lasts)

				before := w.history.Obstacles(w.now.Add(-time.Second))
				after := w.history.Obstacles(w.now)
				if before != tt.want || after != 0 {
					t.Errorf("got obstacles %b until %v have passed, and %b then; want %b and 0",
						before, lasts, after, tt.want)
				}
			}

			w.moved(w.decide())
			w.decide()
			if got := w.history.Obstacles(w.now); got != 0 {
				t.Errorf("a member that leads again reports the obstacles %b, want none", got)
			}
		})
	}
}
