package capacity

import (
	"errors"
	"strings"
	"testing"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

const (
	mib = 1 << 20
	gib = 1 << 30
	tib = 1 << 40
)

// fakeReplica records what its account asks of it.
type fakeReplica struct {
	load        Load
	logLimit    int64
	checkpoints int
}

func newFakeReplica(footprint volume.Footprint) *fakeReplica {
	replica := &fakeReplica{load: Load{Footprint: footprint}}
	replica.load.Log.FirstBytes = 8 * mib
	return replica
}

func (r *fakeReplica) Load() Load              { return r.load }
func (r *fakeReplica) LimitLog(_, files int64) { r.logLimit = files }
func (r *fakeReplica) Checkpoint(bool)         { r.checkpoints++ }

// verdict opens an account for the replica, and decides as a leader without followers.
func (r *fakeReplica) verdict(t *testing.T, parts Parts, reserve uint64) (verdict Verdict) {
	t.Helper()
	err := parts.NewAccount(r).Check(time.Unix(1, 0), reserve, func(space peerreport.Space) {
		verdict = Decide(NodeSpace{Space: space}, r.load.Footprint, &core.Status{})
	})
	if err != nil {
		t.Fatal(err)
	}
	return verdict
}

func diskWith(free, total uint64) *Disk {
	return &Disk{
		MeasureSpace:  func(string) (uint64, uint64, error) { return free, total, nil },
		MeasureInodes: func(string) (uint64, uint64) { return 0, 0 },
	}
}

// TestTwoParts puts a small fast part before a large disk, whose reserve exceeds the fast part.
func TestTwoParts(t *testing.T) {
	const reserve = 200 * gib
	for _, tt := range []struct {
		name             string
		free, fastFree   uint64
		short, shortFast int
		exhausted        bool
		available        uint64
		maxLog           int64
	}{
		{name: "both have room", free: 10 * tib, fastFree: 90 * gib, available: 10*tib - reserve, maxLog: 45 * gib},
		{name: "the fast part is full", free: 10 * tib, fastFree: 2 * gib, shortFast: 1, maxLog: 32 * mib},
		{name: "the large disk is full", free: 100 * gib, fastFree: 90 * gib, short: 1, maxLog: 32 * mib},
		{name: "the fast part is exhausted", free: 10 * tib, shortFast: 1, exhausted: true, maxLog: 32 * mib},
		{name: "the large disk is exhausted", fastFree: 90 * gib, short: 1, exhausted: true, maxLog: 32 * mib},
	} {
		t.Run(tt.name, func(t *testing.T) {
			replica := newFakeReplica(volume.Footprint{Used: tib, Admitted: 500 * gib})
			parts := Parts{Data: diskWith(tt.free, 20*tib), Fast: diskWith(tt.fastFree, 100*gib)}
			got := replica.verdict(t, parts, reserve)

			if len(got.Short) != tt.short || len(got.ShortFast) != tt.shortFast || got.Exhausted != tt.exhausted {
				t.Errorf("got %+v, want %+v", got, tt)
			}
			if got.Available() != tt.available || got.Least.Total != 20*tib {
				t.Errorf("df shows %d of %d bytes, want %d of 20 TiB", got.Available(), got.Least.Total, tt.available)
			}
			if !got.Full && got.Share < tib+tt.available {
				t.Errorf("ALLOCATE may raise the usage to %d, want all that is available", got.Share)
			}
			if limit := 500*gib + tt.fastFree; got.Metadata.Brim == 0 || got.Metadata.Brim > limit {
				t.Errorf("the metadata may grow to %+v, want a limit below %d", got.Metadata, limit)
			}
			if replica.logLimit > tt.maxLog {
				t.Errorf("the log may take %d bytes, want at most %d", replica.logLimit, tt.maxLog)
			}
		})
	}
}

// TestSharedFastPart checks that a fast part keeps room to remove the files of all disks behind it,
// and that those disks do not.
func TestSharedFastPart(t *testing.T) {
	const files = 50_000_000
	fast := diskWith(90*gib, 100*gib)
	var last Verdict
	for range 2 {
		replica := newFakeReplica(volume.Footprint{Files: files})
		last = replica.verdict(t, Parts{Data: diskWith(tib, tib), Fast: fast}, gib)
	}

	if got := last.LeastFast.Fast.Reserve; got < 2*files*removalBytes {
		t.Errorf("the reserve of the fast part is %d, want at least %d", got, uint64(2*files*removalBytes))
	}
	if got := last.Least.Reserve; got != gib {
		t.Errorf("the reserve of the large disk is %d, want the setting", got)
	}
}

func TestUnwrittenDataIsNotGrantedAgain(t *testing.T) {
	written := newFakeReplica(volume.Footprint{Used: 3 * gib})
	want := written.verdict(t, Parts{Data: diskWith(7*gib, 10*gib)}, gib).Ceiling

	lagging := newFakeReplica(volume.Footprint{Used: 3 * gib, Unwritten: 2 * gib})
	got := lagging.verdict(t, Parts{Data: diskWith(9*gib, 10*gib)}, gib).Ceiling
	if got != want {
		t.Errorf("the ceiling is %d, want %d as after the writes", got, want)
	}
}

func TestOneCheckpointAtATime(t *testing.T) {
	for running, want := range map[bool]int{false: 1, true: 0} {
		replica := newFakeReplica(volume.Footprint{Logged: gib})
		replica.load.Checkpointing = running
		replica.verdict(t, Parts{Data: diskWith(2*gib, 2*gib)}, gib)
		if replica.checkpoints != want {
			t.Errorf("checkpoint running %t: got %d requests, want %d", running, replica.checkpoints, want)
		}
	}
}

func TestGuardOfFastPart(t *testing.T) {
	guard := Guard{Disk: diskWith(tib, tib), Fast: diskWith(3*gib, 100*gib), Reserve: 200 * gib}
	if err := guard.Admit(guardBytes); err != nil {
		t.Errorf("with room on both parts: got %v, want nil", err)
	}

	guard.Fast = diskWith(gib, 100*gib)
	if err := guard.Admit(guardBytes); !errors.Is(err, ErrNoSpace) || !strings.Contains(err.Error(), OnFastPart) {
		t.Errorf("with a full fast part: got %v, want an ErrNoSpace that names it", err)
	}
}

// TestReserveWith predicts the reserve of a fast part before each replica arrives.
func TestReserveWith(t *testing.T) {
	fast := diskWith(90*gib, 100*gib)
	newFakeReplica(volume.Footprint{}).verdict(t, Parts{Data: fast}, 2*gib)
	if got := fast.ReserveWith(Load{}, gib); got != 2*gib {
		t.Errorf("got %d, want the 2 GiB of the volume that is there already", got)
	}

	for range 2 {
		replica := newFakeReplica(volume.Footprint{Files: 50_000_000})
		replica.load.Flush = 64 * mib
		got := fast.ReserveWith(replica.load, gib)
		verdict := replica.verdict(t, Parts{Data: diskWith(tib, tib), Fast: fast}, gib)
		if want := verdict.LeastFast.Fast.Reserve; got != want {
			t.Errorf("got %d, want %d", got, want)
		}
	}
}

// TestOverwritesLeaveReserveToNeighbors lets the volumes on a full disk overwrite shared blocks,
// one after the other, for as long as they may.
func TestOverwritesLeaveReserveToNeighbors(t *testing.T) {
	const reserve = gib
	for name, tt := range map[string]struct {
		volumes int
		least   []uint64
	}{
		"alone":     {volumes: 1, least: []uint64{700 * mib}},
		"neighbors": {volumes: 3, least: []uint64{350 * mib, 175 * mib, 85 * mib}},
	} {
		t.Run(name, func(t *testing.T) {
			free := uint64(reserve)
			disk := diskWith(0, tib)
			disk.MeasureSpace = func(string) (uint64, uint64, error) { return free, tib, nil }

			var replicas []*fakeReplica
			var accounts []*Account
			brimOf := func(i int) (brim uint64) {
				err := accounts[i].Check(time.Unix(1, 0), reserve, func(space peerreport.Space) { brim = space.Brim })
				if err != nil {
					t.Fatal(err)
				}
				return brim
			}
			for i := range tt.volumes {
				replicas = append(replicas, newFakeReplica(volume.Footprint{Used: 100 * gib}))
				accounts = append(accounts, Parts{Data: disk}.NewAccount(replicas[i]))
				brimOf(i)
			}

			for i, replica := range replicas {
				var taken uint64
				for replica.load.Used+mib <= brimOf(i) {
					replica.load.Used += mib
					free -= mib
					taken += mib
				}
				if taken < tt.least[i] {
					t.Errorf("volume %d could overwrite %d MiB, want at least %d", i, taken/mib, tt.least[i]/mib)
				}
			}
		})
	}
}

// TestOnlyGrowthCountsAgainstShare has a disk whose reserve another volume has mostly used, and a
// replica whose usage rises although it takes no space.
func TestOnlyGrowthCountsAgainstShare(t *testing.T) {
	const reserve = gib
	for name, tt := range map[string]struct {
		fastPart bool
		history  []volume.Footprint
	}{
		"an installation": {history: []volume.Footprint{{Used: 100 * gib}, {}, {Used: 100 * gib}}},
		"turnover on a fast part": {
			fastPart: true,
			history:  []volume.Footprint{{Used: gib, Admitted: gib}, {Used: gib, Admitted: 9 * gib}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			parts := Parts{Data: diskWith(400*mib, tib)}
			if tt.fastPart {
				parts = Parts{Data: diskWith(tib, tib), Fast: diskWith(400*mib, 100*gib)}
			}
			newFakeReplica(volume.Footprint{Used: gib}).verdict(t, parts, reserve)

			replica := newFakeReplica(volume.Footprint{})
			replica.load.Metadata = gib
			account := parts.NewAccount(replica)
			var space peerreport.Space
			for _, replica.load.Footprint = range tt.history {
				if err := account.Check(time.Unix(1, 0), reserve, func(s peerreport.Space) { space = s }); err != nil {
					t.Fatal(err)
				}
			}

			brim, used := space.Brim, replica.load.Used
			if tt.fastPart {
				brim, used = space.Fast.Brim, replica.load.Admitted
			}
			if brim < used+50*mib {
				t.Errorf("overwrites may raise %d to %d, want half of what is left of the reserve", used, brim)
			}
		})
	}
}
