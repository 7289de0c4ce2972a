package monitor

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/reach"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/placement"
	"holdfast/internal/wire/rpc"
)

// facts holds the inputs that a monitor gets from its server and its disk.
type facts struct {
	serving, contested bool
	takes              time.Duration
	free               uint64
	past               placement.Reasons
	clients            []netip.AddrPort
	peer               *reach.View // another member's report
}

// fakeServer serves a volume whose address does not move, so its monitor needs no network.
type fakeServer struct {
	*Monitor
	spec  *config.VolumeSpec
	boot  time.Time
	meter pace.Meter

	mu              sync.Mutex
	facts           facts
	suspect, placed int
}

const reserve = 1 << 30

// runMonitor starts the monitor of a healthy follower, which runs until the test ends.
func runMonitor(t *testing.T, listen string) *fakeServer {
	server := &fakeServer{
		spec: &config.VolumeSpec{Listen: listen, Address: config.Address{Kind: config.AddressListen}, Reserve: reserve},
		boot: time.Now().Add(-time.Hour), facts: facts{free: 10 * reserve},
	}
	disk := &capacity.Disk{
		MeasureSpace: func(string) (free, total uint64, err error) { return server.get().free, 100 * reserve, nil },
	}
	server.Monitor = New(server, Config{Node: 1, Name: "a", Log: slog.New(slog.DiscardHandler), Disk: disk})
	server.Clock = server

	var running sync.WaitGroup
	ctx := pace.With(t.Context(), &server.meter)
	running.Go(func() { server.Run(platform.With(ctx, platform.OS)) })
	t.Cleanup(running.Wait)
	synctest.Wait()
	return server
}

func (s *fakeServer) get() facts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.facts
}

// set changes the facts and lets the monitor check. It reports whether the monitor then called
// Suspect, and whether it called ReportChanged for obstacles.
func (s *fakeServer) set(change func(*facts)) (doubted, placed bool) {
	s.mu.Lock()
	change(&s.facts)
	s.suspect = 0
	s.placed = 0
	s.mu.Unlock()

	time.Sleep(2 * reach.Interval)
	synctest.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()
	return s.suspect > 0, s.placed > 0
}

func (s *fakeServer) MonotonicNS() int64                { return int64(time.Since(s.boot)) }
func (s *fakeServer) Configured() *config.VolumeSpec    { return s.spec }
func (s *fakeServer) State() *cluster.State             { return &cluster.State{} }
func (s *fakeServer) DiskTakes() time.Duration          { return s.get().takes }
func (s *fakeServer) Leader() (uint64, <-chan struct{}) { return 0, nil }
func (s *fakeServer) IsServing() bool                   { return s.get().serving }
func (s *fakeServer) Conns() []*rpc.Conn                { return nil }
func (s *fakeServer) Clients() []netip.AddrPort         { return s.get().clients }
func (s *fakeServer) Contested() bool                   { return s.get().contested }
func (s *fakeServer) PastObstacles() placement.Reasons  { return s.get().past }

func (s *fakeServer) Status() (status core.Status) {
	if view := s.get().peer; view != nil {
		report := peerreport.Report{View: string(view.Encode())}
		status.Peers = []core.PeerStatus{{Report: report.Encode()}}
	}
	return status
}

func (s *fakeServer) Suspect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.suspect++
}

func (s *fakeServer) ReportChanged(obstacles bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if obstacles {
		s.placed++
	}
}

// TestReports checks how the monitor reports each fact: obstacles on every node, suspicion only on
// the leader, and both only while the fact lasts.
func TestReports(t *testing.T) {
	for _, tt := range []struct {
		name      string
		change    func(*facts)
		obstacles placement.Reasons
		uncertain bool
	}{
		{"all is well", func(*facts) {}, 0, false},
		{"slow disk", func(f *facts) { f.takes = DiskSlow }, placement.SlowDisk, true},
		{"full disk", func(f *facts) { f.free = reserve - 1 }, placement.FullDisk, true},
		{"past failure", func(f *facts) { f.past = placement.Isolated }, placement.Isolated, true},
		{"a member gets answers", func(f *facts) { f.peer = &reach.View{Up: true, Answer: reach.Answered} }, 0, false},
		{"a member gets no answer", func(f *facts) { f.peer = &reach.View{Up: true, Answer: reach.Silent} }, 0, true},
	} {
		for role, serving := range map[string]bool{"leader": true, "follower": false} {
			t.Run(tt.name+"/"+role, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					server := runMonitor(t, "127.0.0.1:2049")
					server.set(func(f *facts) { f.serving = serving })
					healthy := server.get()
					hindered := tt.obstacles != 0
					wantDoubted := tt.uncertain && serving

					doubted, placed := server.set(tt.change)
					if server.Obstacles() != tt.obstacles || doubted != wantDoubted || placed != hindered {
						t.Errorf("got obstacles %v, doubted %v, placed %v; want %v, %v, %v",
							server.Obstacles(), doubted, placed, tt.obstacles, wantDoubted, hindered)
					}

					observed := server.Observation()
					if (observed != nil) != serving {
						t.Errorf("the observation is %+v; want one: %v", observed, serving)
					}
					if observed != nil && (observed.Obstacles != "") != hindered {
						t.Errorf("the observation is %+v; want obstacles in it: %v", observed, hindered)
					}

					if _, placed := server.set(func(*facts) {}); placed {
						t.Error("unchanged obstacles are reported again")
					}

					doubted, placed = server.set(func(f *facts) { *f = healthy })
					if server.Obstacles() != 0 || doubted || placed != hindered {
						t.Errorf("afterward: got obstacles %v, doubted %v, placed %v; want none, false, %v",
							server.Obstacles(), doubted, placed, hindered)
					}
				})
			})
		}
	}
}

// TestEachLeadershipSettles checks that observations from one leadership do not count in the next,
// because other members need time to find the address at its new location.
func TestEachLeadershipSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := runMonitor(t, "127.0.0.1:2049")
		for _, contested := range []bool{true, false} {
			s.set(func(f *facts) {
				f.serving = true
				f.contested = contested
			})
			if o := s.Observation(); o == nil || o.Leader.Settled || o.Leader.Contested != contested {
				t.Fatalf("a new leader observes %+v, want Settled false and Contested %v", o, contested)
			}

			time.Sleep(settleTime)
			if o := s.Observation(); !o.Leader.Settled {
				t.Fatalf("after %v the leader observes %+v, want Settled", settleTime, o)
			}

			s.set(func(f *facts) { f.serving = false })
			if s.Observation() != nil {
				t.Fatalf("a former leader observes %+v, want nil", s.Observation())
			}
		}
	})
}

func TestMissingListenAddress(t *testing.T) {
	for listen, want := range map[string]placement.Reasons{
		"127.0.0.1:2049":  0,
		"192.0.2.77:2049": placement.NoNetwork,
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := runMonitor(t, listen).Obstacles(); got != want {
				t.Errorf("a follower that is to listen at %s has obstacles %v, want %v", listen, got, want)
			}
		})
	}
}

func TestPortTaken(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	inUse := errors.New("address already in use")
	for _, tt := range []struct {
		name, listen   string
		serving, lasts bool
	}{
		{"a leader that cannot bind", "127.0.0.1:0", true, true},
		{"a follower whose port is still taken", other.Addr().String(), false, true},
		// A follower does not retry the bind, so it must check the port itself or it would never
		// lead.
		{"a follower whose port is free again", "127.0.0.1:0", false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := runMonitor(t, tt.listen)
				s.set(func(f *facts) { f.serving = tt.serving })
				lacksAfter := func(d time.Duration) bool {
					time.Sleep(d)
					s.Wake()
					synctest.Wait()
					return s.PortUnavailable()
				}

				s.NoteBindResult(inUse)
				if lacksAfter(portTimeout / 2) {
					t.Error(
						"the port is unavailable after half of the timeout, want time for a predecessor to release it")
				}

				s.NoteBindResult(inUse) // a retry does not restart the wait
				if got := lacksAfter(portTimeout / 2); got != tt.lasts || s.Hindered() != tt.lasts {
					t.Errorf("PortUnavailable() = %v, Hindered() = %v; want both %v", got, s.Hindered(), tt.lasts)
				}

				s.NoteBindResult(nil)
				if lacksAfter(0) {
					t.Error("the port is still reported as unavailable after it was bound")
				}
			})
		})
	}
}

// TestMembersAreNotClients checks that another member's probes are not mistaken for a client, which
// would make an unreachable leader look reachable.
func TestMembersAreNotClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := netip.MustParseAddr("10.0.0.2")
		client := netip.MustParseAddr("10.0.0.9")
		s := runMonitor(t, "127.0.0.1:2049")
		s.set(func(f *facts) { f.peer = &reach.View{Up: true, Own: []reach.ID{reach.IDOf(member)}} })

		if !s.IsMemberAddr(member) || s.IsMemberAddr(client) {
			t.Errorf("IsMemberAddr is %v for the member and %v for the client, want true and false",
				s.IsMemberAddr(member), s.IsMemberAddr(client))
		}
	})
}
