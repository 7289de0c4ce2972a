package datasetadmin

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// at parses a time as it appears in the name of a scheduled snapshot.
func at(text string) time.Time {
	t, err := time.Parse("2006-01-02_1504", text)
	if err != nil {
		panic(err)
	}
	return t
}

// scheduled returns the snapshot that a schedule has taken under a name.
func scheduled(name string) dataset.Snapshot {
	period, start, _ := strings.Cut(name, ".")
	spec := schema.SnapshotSpec{Name: name, Owner: "schedule:" + period, Time: at(start).UnixNano()}
	return dataset.Snapshot{SnapshotSpec: spec}
}

func TestPlan(t *testing.T) {
	const (
		h9     = "hourly.2030-01-02_0900"
		h10    = "hourly.2030-01-02_1000"
		h11    = "hourly.2030-01-02_1100"
		h12    = "hourly.2030-01-02_1200"
		future = "hourly.2099-01-01_0000"
	)
	lock := func(until string) func([]dataset.Snapshot) {
		return func(all []dataset.Snapshot) { all[0].LockedUntil = at(until).UnixNano() }
	}
	two := config.SnapshotSchedule{Hourly: 2}

	for _, tc := range []struct {
		name, now        string
		schedule         config.SnapshotSchedule
		have, take, drop []string
		edit             func([]dataset.Snapshot)
	}{
		{
			name:     "first",
			now:      "2030-01-02_1130",
			schedule: config.SnapshotSchedule{Hourly: 1, Daily: 1, Weekly: 1},
			take:     []string{h11, "daily.2030-01-02_0000", "weekly.2029-12-31_0000"},
		},
		{name: "not due", now: "2030-01-02_1159", schedule: two, have: []string{h10, h11}},
		{
			name:     "taken before one is deleted",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{h10, h11},
			take:     []string{h12},
		},
		{
			name:     "excess",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{h9, h10, h11, h12},
			drop:     []string{h9, h10},
		},
		{name: "turned off", now: "2030-01-02_1200", have: []string{h9, h10}},
		{
			name:     "the next leader is behind",
			now:      "2030-01-02_1158",
			schedule: config.SnapshotSchedule{Hourly: 1},
			have:     []string{h12},
		},
		{name: "2099", now: "2099-01-01_0000", schedule: two, have: []string{h10, h11}, take: []string{future}},
		{
			name:     "1970",
			now:      "1970-01-01_0000",
			schedule: two,
			have:     []string{h10, h11},
			take:     []string{"hourly.1970-01-01_0000"},
		},
		{
			name:     "back from 2099",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{h11, future},
			take:     []string{h12},
		},
		{
			name:     "2099 is retired in its turn",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{future, h11, h12},
			drop:     []string{future},
		},
		{
			name:     "foreign",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{h10, h11, h12},
			edit:     func(all []dataset.Snapshot) { all[0].Owner = "" },
		},
		{
			name:     "locked",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{h9, h10, h11, h12},
			edit:     lock("2031-01-01_0000"),
			drop:     []string{h10},
		},
		{
			name:     "locked, in 2099",
			now:      "2099-01-01_0000",
			schedule: two,
			have:     []string{h10, h11, future},
			edit:     lock("2031-01-01_0000"),
		},
		{
			name:     "not unlocked yet",
			now:      "2030-01-02_1200",
			schedule: two,
			have:     []string{h10, h11, h12},
			edit:     lock("2030-01-02_1030"),
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var have []dataset.Snapshot
			for _, name := range tc.have {
				have = append(have, scheduled(name))
			}
			if tc.edit != nil {
				tc.edit(have)
			}

			now := at(tc.now)
			specs, drop := plan(tc.schedule, have, now.In(time.FixedZone("", 5*3600+1800)), now, time.UTC)

			var take []string
			for _, s := range specs {
				take = append(take, s.Name)
			}
			if !slices.Equal(take, tc.take) || !slices.Equal(drop, tc.drop) {
				t.Errorf("takes %v and deletes %v, want %v and %v", take, drop, tc.take, tc.drop)
			}
		})
	}
}

// fakeVolume keeps the lists of snapshots. Each export stores as many bytes as its position.
type fakeVolume struct {
	Volume
	spec   config.VolumeSpec
	offset atomic.Int64 // of the wall clock
	// hasMajority means that other nodes have the right time.
	hasMajority bool
	zone        atomic.Pointer[time.Location] // nil stands for UTC

	mu              sync.Mutex
	snapshots       map[string][]dataset.Snapshot
	refused         string // a path whose snapshots fail for lack of space
	commands, reads int
}

func newFakeVolume(exports int, schedule config.SnapshotSchedule) *fakeVolume {
	f := &fakeVolume{snapshots: map[string][]dataset.Snapshot{}}
	for i := range exports {
		f.spec.Exports = append(f.spec.Exports, config.Export{Path: fmt.Sprint("/", i), Snapshots: schedule})
	}
	return f
}

func (f *fakeVolume) now() time.Time { return time.Now().Add(time.Duration(f.offset.Load())) }

// with calls fn under the lock.
func (f *fakeVolume) with(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

func (f *fakeVolume) Applied() (n uint64) {
	f.with(func() { n = uint64(f.commands) })
	return n
}

func (f *fakeVolume) Dataset(path string) (dataset.Info, error) {
	return dataset.Info{Path: path}, nil
}

func (f *fakeVolume) DatasetsIn(string) (all []dataset.Info, _ error) {
	f.with(func() { f.reads++ })
	for i, e := range f.spec.Exports {
		all = append(all, dataset.Info{
			Path:  e.Path,
			Usage: exportfs.Usage{Bytes: uint64(i)},
			Limit: exportfs.Usage{Bytes: uint64(len(f.spec.Exports))},
		})
	}
	return all, nil
}

func (f *fakeVolume) Snapshots(path string) (all []dataset.Snapshot, _ error) {
	f.with(func() {
		all = slices.Clone(f.snapshots[path])
		f.reads++
	})
	return all, nil
}

func (f *fakeVolume) Locks() (map[string]dataset.Locks, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	all := map[string]dataset.Locks{}
	for path, snapshots := range f.snapshots {
		for _, s := range snapshots {
			if s.LockedUntil != 0 {
				all[path] = dataset.Locks{First: cmp.Or(all[path].First, s.LockedUntil), Last: s.LockedUntil}
			}
		}
	}
	return all, nil
}

func (f *fakeVolume) names(path string) (names []string) {
	all, _ := f.Snapshots(path)
	for _, s := range all {
		names = append(names, s.Name)
	}
	return names
}

// exec applies a command that deletes, unlocks or creates snapshots.
func (f *fakeVolume) exec(_ context.Context, cmd dataset.Command) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.commands++

	if deletion := cmd.DeleteSnapshot; deletion != nil {
		named := func(s dataset.Snapshot) bool { return s.Name == deletion.Name }
		f.snapshots[deletion.Path] = slices.DeleteFunc(f.snapshots[deletion.Path], named)
		return nil
	}

	if unlock := cmd.Unlock; unlock != nil {
		for _, path := range unlock.Paths {
			for i := range f.snapshots[path] {
				if s := &f.snapshots[path][i]; s.LockedUntil <= unlock.Now {
					s.LockedUntil = 0
				}
			}
		}
		return nil
	}

	creation := cmd.CreateSnapshot
	if slices.Contains(creation.Paths, f.refused) {
		return cause.NoSpace
	}
	creation.Time = cmp.Or(creation.Time, f.now().UnixNano())
	for _, path := range creation.Paths {
		f.snapshots[path] = append(f.snapshots[path], dataset.Snapshot{SnapshotSpec: creation.SnapshotSpec})
	}
	return nil
}

// lead starts a leader, which ends with ctx. run lets time pass, and returns its summary.
func (f *fakeVolume) lead(ctx context.Context) (run func(d time.Duration) *api.DatasetSummary) {
	keeper := NewKeeper(Config{
		ConfirmSpec:  func(context.Context) error { return nil },
		BytesToFree:  func() uint64 { return 0 },
		Volume:       f,
		Spec:         func() *config.VolumeSpec { return &f.spec },
		Exec:         f.exec,
		Now:          f.now,
		Log:          slog.New(slog.DiscardHandler),
		AgreedTime:   func(context.Context) (time.Time, error) { return time.Now(), nil },
		MajorityTime: func(context.Context) (time.Time, bool) { return time.Now(), f.hasMajority },
		TimeZone:     func() *time.Location { return cmp.Or(f.zone.Load(), time.UTC) },
		PublishLock:  func(context.Context, time.Time) error { return nil },
	})
	go keeper.Run(ctx)

	return func(d time.Duration) *api.DatasetSummary {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Second) {
			keeper.Tick()
			synctest.Wait()
		}
		return keeper.Summary()
	}
}

func TestScheduleAcrossFailovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolume(2, config.SnapshotSchedule{Hourly: 3, Daily: 7})
		for i := range 60 { // 25 hours, with clocks that differ by ten minutes
			ctx, stop := context.WithCancel(t.Context())
			f.offset.Store(int64(i%2) * int64(10*time.Minute))
			f.lead(ctx)(25 * time.Minute)
			stop()
		}

		want := []string{
			"daily.2000-01-01_0000", "hourly.2000-01-01_2300", "hourly.2000-01-02_0000", "daily.2000-01-02_0000",
			"hourly.2000-01-02_0100",
		}
		if got := f.names("/1"); !slices.Equal(got, want) {
			t.Errorf("the snapshots are %v, want %v", got, want)
		}
		if taken, deleted := 26+2, 2*23; f.commands != taken+deleted {
			t.Errorf("%d commands, want %d", f.commands, taken+deleted)
		}
	})
}

func TestLockedSchedule(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, offset := range []time.Duration{0, -year, year} { // of the leader's clock
		synctest.Test(t, func(t *testing.T) {
			f := newFakeVolume(1, config.SnapshotSchedule{Hourly: 3, LockedUntil: "2000-01-02"})
			f.offset.Store(int64(offset))
			run := f.lead(t.Context())
			want := func(ends ...string) {
				t.Helper()
				var got []string
				all, _ := f.Snapshots("/0")
				for _, s := range all {
					got = append(got, time.Unix(0, s.LockedUntil).UTC().Format("2006-01-02T15"))
				}
				if !slices.Equal(got, ends) {
					t.Errorf("with a clock %v ahead, the locks end at %v, want %v", offset, got, ends)
				}
			}

			run(5*time.Hour + 2*time.Minute)
			want("2000-01-01T06", "2000-01-01T07", "2000-01-01T08")

			run(17 * time.Hour)
			want("2000-01-01T23", "2000-01-02T00", "2000-01-02T00")
		})
	}
}

func TestScheduleWithJumpingClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolume(1, config.SnapshotSchedule{Hourly: 3})
		run := f.lead(t.Context())
		run(3 * time.Hour)
		history := f.names("/0")

		var summary *api.DatasetSummary
		for year := range 50 {
			f.offset.Store(int64(year+1) * int64(365*24*time.Hour))
			summary = run(time.Minute)
		}
		if got := f.names("/0"); !slices.Equal(got, history) || len(summary.Unscheduled) != 1 {
			t.Errorf("got the snapshots %v and the unscheduled exports %v, want %v and one export",
				got, summary.Unscheduled, history)
		}

		f.offset.Store(0)
		summary = run(clockSettle + time.Minute)
		if got := f.names("/0"); !slices.Equal(got[:2], history[1:]) || len(summary.Unscheduled) != 0 {
			t.Errorf("afterward: got the snapshots %v and the unscheduled exports %v, want %v first and no export",
				got, summary.Unscheduled, history[1:])
		}
	})
}

func TestManyExports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFakeVolume(5000, config.SnapshotSchedule{Daily: 1})
		fake.refused = "/7"
		run := fake.lead(t.Context())

		const maxCommands = 5000/batchExports + 1 + batchExports
		summary := run(time.Second)
		if len(summary.Unscheduled) > 0 || len(fake.snapshots) != 4999 || fake.commands > maxCommands {
			t.Errorf("got %d exports with a snapshot, %d commands and the report %v; want 4999, at most %d and none",
				len(fake.snapshots), fake.commands, summary.Unscheduled, maxCommands)
		}

		summary = run(scheduleGrace + 10*time.Second)
		if len(summary.Unscheduled) != 1 || summary.Unscheduled[0].Path != "/7" {
			t.Errorf("the unscheduled exports are %v, want only /7", summary.Unscheduled)
		}
		if len(summary.ExportQuotas) != api.MaxSummarized || summary.ExportQuotas[0].Path != "/4999" ||
			summary.Largest[1].Path != "/4998" || summary.NearLimit != 500 {
			t.Errorf("the summary is %+v, want %d quotas from /4999 on, /4998 second largest and 500 near the limit",
				summary, api.MaxSummarized)
		}

		fake.with(func() {
			fake.refused = ""
			fake.reads = 0
		})
		summary = run(scheduleGrace)
		if len(summary.Unscheduled) > 0 || len(fake.names("/7")) != 1 || fake.reads > 20 {
			t.Errorf("after the cause is gone: got the report %v, %d snapshots of /7 and %d reads; "+
				"want none, 1 and at most 20", summary.Unscheduled, len(fake.snapshots["/7"]), fake.reads)
		}

		fake.with(func() { fake.reads = 0 })
		run(50 * time.Minute)
		if fake.reads != 0 {
			t.Errorf("an idle volume was read %d times, want 0", fake.reads)
		}
	})
}

func TestReclaim(t *testing.T) {
	for _, tc := range []struct {
		name               string
		unique, cumulative []uint64
		locked             int // a position, counted from 1
		want               string
	}{
		{name: "nothing", unique: []uint64{0, 0}, cumulative: []uint64{0, 0}, want: "[]"},
		{
			name:       "one holds most",
			unique:     []uint64{1, 50, 2},
			cumulative: []uint64{1, 52, 55},
			want:       "[[1] [0 1] [0 1 2]]",
		},
		{name: "shared", unique: []uint64{1, 0, 2, 3}, cumulative: []uint64{1, 1, 90, 95}, want: "[[0 1 2] [0 1 2 3]]"},
		{name: "locked", unique: []uint64{1, 50, 2}, cumulative: []uint64{1, 52, 95}, locked: 2, want: "[]"},
	} {
		all := make([]dataset.Snapshot, len(tc.unique))
		for i := range all {
			all[i].Name = fmt.Sprint(i)
			all[i].UniqueBytes = tc.unique[i]
			all[i].CumulativeBytes = tc.cumulative[i]
			if i+1 == tc.locked {
				all[i].LockedUntil = 2
			}
		}

		if tc.locked > 0 {
			mirrored := slices.Clone(all)
			mirrored[tc.locked-1].SnapshotSpec = schema.SnapshotSpec{Owner: schema.MirrorOwner}
			if got := fmt.Sprint(candidates(mirrored, "", 10)); got != tc.want {
				t.Errorf("with a mirror's snapshot: got %+v, want %+v", got, tc.want)
			}
		}
		if got := fmt.Sprint(candidates(all, "", 10)); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}
