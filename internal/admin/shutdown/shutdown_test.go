package shutdown

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

var (
	server  = netip.MustParseAddrPort("10.0.0.50:2049")
	volumes = []Volume{{Name: "main", Servers: []netip.AddrPort{server}, Voters: []string{"a", "b", "c"}}}
)

// site is three machines with a node and a mount each.
type site struct {
	mu       sync.Mutex
	machines [3]machine
}

type machine struct {
	site                           *site
	name                           string
	shuttingDown, unmounted, isOff bool
	aborted                        bool
}

func (s *site) hasMajority() bool {
	running := 0
	for i := range s.machines {
		if !s.machines[i].isOff {
			running++
		}
	}
	return running >= 2
}

func (m *machine) locked(f func()) {
	m.site.mu.Lock()
	defer m.site.mu.Unlock()
	f()
}

func (m *machine) Announce(context.Context) (view View, _ error) {
	view = View{Self: Machine{Node: m.name}, Volumes: volumes}
	m.locked(func() {
		m.shuttingDown = true
		for i := range m.site.machines {
			if other := &m.site.machines[i]; other != m && !other.isOff {
				described := Machine{Node: volumes[0].Voters[i], ShuttingDown: other.shuttingDown}
				if !other.unmounted {
					described.Mounts = []string{"main"}
				}
				view.Others = append(view.Others, described)
			}
		}
	})
	return view, nil
}

func (m *machine) MountTable() (table string) {
	m.locked(func() {
		if !m.unmounted {
			table = "10.0.0.50:/data /mnt/data nfs4 rw,vers=4.2,addr=10.0.0.50 0 0\n"
		}
	})
	return table
}

func (m *machine) Reaches(context.Context, netip.AddrPort) (served bool) {
	m.locked(func() { served = m.site.hasMajority() })
	return served
}

func (m *machine) Abort(Mount) { m.locked(func() { m.aborted = true }) }

func (*machine) RetryUnmount(context.Context, Mount) {}

// unmount takes some time to stop the programs, and then needs the volume or an abort.
func (m *machine) unmount(takes time.Duration) {
	time.Sleep(takes)
	for done := false; !done; time.Sleep(100 * time.Millisecond) {
		m.locked(func() {
			m.unmounted = m.aborted || m.site.hasMajority()
			done = m.unmounted
		})
	}
}

func TestAwait(t *testing.T) {
	const s = time.Second
	for _, tt := range []struct {
		name          string
		begins, takes []time.Duration // for each machine that shuts down
		offBy         time.Duration
		lastLosesData bool
	}{
		{"a reboot", []time.Duration{0}, []time.Duration{2 * s}, 3 * s, false},
		{"all at once", []time.Duration{0, 0, 0}, []time.Duration{0, s, 200 * s}, 202 * s, false},
		{"one after the other", []time.Duration{0, 50 * s, 100 * s}, []time.Duration{s, s, 90 * s}, 192 * s, false},
		{"two, and then the third", []time.Duration{0, 0, 20 * s}, []time.Duration{s, s, 90 * s}, 112 * s, false},
		{"the last one much later", []time.Duration{0, 0, 300 * s}, []time.Duration{s, s, s}, 363 * s, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				all := new(site)
				var running sync.WaitGroup
				for i := range tt.begins {
					m := &all.machines[i]
					m.site = all
					m.name = volumes[0].Voters[i]
					running.Go(func() {
						time.Sleep(tt.begins[i])
						running.Go(func() { m.unmount(tt.takes[i]) })
						Await(t.Context(), m, slog.New(slog.DiscardHandler))
						m.locked(func() { m.isOff = true })
					})
				}
				running.Wait()

				if took := time.Since(began); took > tt.offBy {
					t.Errorf("the machines were off after %v, want at most %v", took, tt.offBy)
				}
				aborted := []bool{all.machines[0].aborted, all.machines[1].aborted, all.machines[2].aborted}
				if want := []bool{false, false, tt.lastLosesData}; !slices.Equal(aborted, want) {
					t.Errorf("the aborted mounts are %v, want %v", aborted, want)
				}
			})
		})
	}
}

// TestMajorityOfVolume has a volume on three of five nodes, of which the second now shuts down.
func TestMajorityOfVolume(t *testing.T) {
	view := View{
		Self: Machine{Node: "b"},
		Others: []Machine{
			{Node: "a", ShuttingDown: true}, {Node: "c"}, {Node: "d", Mounts: []string{"main"}}, {Node: "e"},
		},
		Volumes: volumes,
	}
	if got := view.neededBy(0); got != "d" {
		t.Errorf("node b is needed by %q, want d", got)
	}
}

func TestMountsOf(t *testing.T) {
	const table = `/dev/vda / ext4 rw 0 0
nas:/x /mnt/other nfs rw,addr=10.0.0.5 0 0
files:/x /mnt/port nfs4 rw,port=2050,addr=10.0.0.50 0 0
files:/data /mnt/my\040data nfs4 rw,clientaddr=10.0.0.11,addr=10.0.0.50 0 0
`
	got := MountsOf(table, volumes)
	if want := []Mount{{Point: "/mnt/my data", Volume: "main", Server: server}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// While the voters change, a majority of all of them may be no majority of the old ones.
func TestNodeIsNeededInJointConsensus(t *testing.T) {
	mounter := Machine{Node: "b", ShuttingDown: true, Mounts: []string{"main"}}
	for _, joint := range []bool{false, true} {
		view := View{
			Self:    Machine{Node: "a", ShuttingDown: true},
			Others:  []Machine{mounter, {Node: "c"}, {Node: "d"}, {Node: "e"}},
			Volumes: []Volume{{Name: "main", Voters: []string{"a", "b", "c", "d", "e"}, Joint: joint}},
		}
		if needed := view.neededBy(0) == "b"; needed != joint {
			t.Errorf("joint is %t, and the node is needed: %t", joint, needed)
		}
	}
}
