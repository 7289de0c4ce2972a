package activity

import (
	"encoding/hex"
	"fmt"
	"math"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
	"holdfast/test/seed"
)

// expect checks the last hour. Each point of want is "seconds since the start:requests per second".
func (n *testNode) expect(want string) {
	t := n.cluster.t
	t.Helper()
	synctest.Wait()

	history, err := n.History(t.Context(), "main", api.None{})
	var got []string
	for _, point := range history.Points {
		elapsed := point.Time.Sub(n.cluster.began) - time.Duration(n.offset.Load())
		got = append(got, fmt.Sprintf("%.0f:%v", elapsed.Round(StepLength).Seconds(), point.Ops))
	}
	if err != nil || strings.Join(got, " ") != want {
		t.Errorf("node %d: got %v, %v, want %s", n.cfg.Self, got, err, want)
	}
}

// lead is like serve, as the volume's leader.
func (n *testNode) lead(seconds, rate int) {
	n.meter.SetLeader(true)
	n.serve(seconds, rate)
	n.meter.SetLeader(false)
	synctest.Wait()
}

// TestHistory follows a volume through a move, the loss of all disks in turn, and a restart of all
// nodes. The clocks differ.
func TestHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		offsets := map[uint64]time.Duration{1: 0, 2: 3 * time.Hour, 3: -400*day - 3*time.Second, 4: 0}
		for number := uint64(1); number <= 4; number++ {
			c.start(number, offsets[number], nil)
		}
		time.Sleep(3 * StepLength)

		c.nodes[1].lead(10, 5)
		c.nodes[1].lead(10, 0)
		c.nodes[1].lead(15, 7)
		c.nodes[2].lead(5, 1)
		time.Sleep(StepLength)
		c.nodes[3].lead(10, 3)
		c.kill(3)

		const want = "40:5 50:0 60:7 70:4 90:3"
		c.nodes[1].expect(want)
		c.nodes[2].expect(want)

		for _, number := range []uint64{3, 2, 1} {
			c.kill(number)
			must(t, os.Remove(c.path(number)))
			c.start(number, offsets[number], nil).expect(want)
		}
		for number := range offsets {
			c.kill(number)
		}
		alone := c.start(1, 0, nil)
		alone.expect(want)

		for tier := range tiers {
			var ops uint64
			alone.store.each(func(frame *Frame) {
				if frame.Tier == tier {
					ops += decode(frame.Data, allVolumes).volumes[7].Ops
				}
			})
			if ops != 190 {
				t.Errorf("tier %d: got %d requests, want 190", tier, ops)
			}
		}
	})
}

func TestClockSteps(t *testing.T) {
	for _, nodes := range []int{1, 2, 3} {
		for _, step := range []time.Duration{-400 * day, 400 * day} {
			synctest.Test(t, func(t *testing.T) {
				c := newTestCluster(t)
				c.state.Nodes = c.state.Nodes[:nodes]
				for number := range uint64(nodes) {
					c.start(number+1, 0, nil)
				}

				leader := c.nodes[1]
				leader.lead(10, 1)
				leader.offset.Store(int64(step))
				leader.lead(20, 2)
				leader.offset.Store(0)
				leader.lead(20, 3)

				// Only a single node has no way to tell that its clock is wrong.
				if nodes == 1 {
					leader.expect("10:1 20:2 50:3")
				} else {
					c.nodes[2].expect("10:1 20:2 30:2 40:3 50:3")
				}
			})
		}
	}
}

func TestWitnessesCannotSetTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock sharedClock
		clock.set(time.Now())
		liar := clockVote{wall: math.MaxInt64, shared: math.MaxInt64, agreed: true, witness: true}
		clock.correct([]clockVote{liar, liar, {}}, 5)
		if got := clock.now(); !got.Equal(time.Now()) {
			t.Errorf("got %v, want %v", got, time.Now())
		}
	})
}

func TestHistoryWithRelease10(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.state.Nodes = c.state.Nodes[:2]
		c.release10 = 2
		upgraded := c.start(1, 0, nil)
		old := c.start(2, 0, nil)
		upgraded.lead(10, 1)
		old.lead(10, 2)
		upgraded.expect("10:1 20:2")
		old.expect("10:1 20:2")
	})
}

// busyStep returns a step with the given number of volumes, whose latencies vary a thousandfold.
func busyStep(volumes int, length time.Duration, rate uint64) *content {
	ops := rate * uint64(length.Seconds())
	totals := volumeTotals{led: length, space: Space{Used: 1 << 40, Snapshots: 1 << 34}}
	if ops > 0 {
		totals.Counts = Counts{Ops: ops, Read: ops << 15, Written: ops << 15, Took: length, Longest: time.Second}
		for i := range 20 {
			totals.latencies[6+i] = 1 + ops>>(2+i/2)
		}
	}

	step := &content{volumes: map[uint32]volumeTotals{}}
	step.disks = []api.DiskPoint{{UsedBytes: 1 << 41, TotalBytes: 1 << 42}}
	for i := range step.machine {
		step.machine[i] = 100 * uint64(length.Milliseconds())
	}
	for id := range uint32(volumes) {
		step.volumes[7+id] = totals
	}
	return step
}

// fill gives a store the whole history of three nodes, of which the first has led all volumes.
func fill(s *store, volumes int, rate uint64) {
	for i, tier := range tiers {
		first, last := tier.window(s.now())
		for node, led := range []int{volumes, 0, 0} {
			data := busyStep(led, tier.step, rate).encode()
			for slot := first; slot < last-1; slot++ {
				s.put(Frame{Tier: i, Slot: slot, Node: uint64(node + 1), Steps: 1, Data: slices.Clone(data)})
			}
		}
	}
}

// TestThirtyDays queries a node that has fetched a full history.
func TestThirtyDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		fill(c.start(1, 0, nil).store, 3, 100)
		node := c.start(2, 0, nil)
		time.Sleep(StepLength - time.Second)

		for _, tt := range []struct{ since, until, step time.Duration }{
			{time.Hour, 0, StepLength},
			{day, 0, 2 * time.Minute},
			{35 * time.Hour, 34 * time.Hour, 2 * time.Minute},
			{35 * time.Hour, 0, 15 * time.Minute},
			{7 * day, 0, 15 * time.Minute},
			{30 * day, 0, time.Hour},
		} {
			period := api.HistoryOptions{Since: c.began.Add(-tt.since), Until: c.began.Add(-tt.until)}
			got, err := node.VolumeHistory(t.Context(), "main", period)
			want := int((tt.since - tt.until) / tt.step)
			if err != nil || got.Step != tt.step || len(got.Points) != want || got.Points[0].Ops != 100 {
				t.Errorf("%v: got %d points of %v, %v, want %d", tt, len(got.Points), got.Step, err, want)
			}
		}

		always := api.HistoryOptions{Since: c.began.AddDate(-1900, 0, 0), Until: c.began.AddDate(7000, 0, 0)}
		if got, err := node.NodeHistory(t.Context(), "c", always); err != nil || len(got.Points) != 742 {
			t.Errorf("all time: got %d points, %v, want 742", len(got.Points), err)
		}
		if _, err := node.NodeHistory(t.Context(), "c", api.HistoryOptions{Since: always.Until}); err == nil {
			t.Error("a start in the future was accepted")
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTestFile(t *testing.T) *file {
	return &file{path: t.TempDir() + "/history", hasRoom: func(uint64) bool { return true }, store: newStore(time.Now)}
}

func (f *file) size(t *testing.T) int64 {
	info, err := os.Stat(f.path)
	must(t, err)
	return info.Size()
}

// lost returns the number of frames that a restart would lose or change.
func (f *file) lost(t *testing.T) (count int) {
	restarted := *f
	restarted.store = newStore(f.store.now)
	must(t, restarted.load())
	f.store.each(func(frame *Frame) {
		if !reflect.DeepEqual(restarted.store.frame(frame.Tier, frame.Slot, frame.Node), *frame) {
			count++
		}
	})
	return count
}

func TestSizeOfTheHistory(t *testing.T) {
	for _, tt := range []struct {
		volumes int
		rate    uint64
		most    int64
	}{{3, 1000, 2 << 20}, {100, 0, 8 << 20}, {100, 1000, 28 << 20}} {
		file := newTestFile(t)
		fill(file.store, tt.volumes, tt.rate)
		must(t, file.save())

		var memory int64
		file.store.each(func(frame *Frame) { memory += int64(cap(frame.Data)) + int64(unsafe.Sizeof(*frame)) })
		t.Logf("%+v: %d KiB in memory, %d KiB on disk", tt, memory>>10, file.size(t)>>10)
		if got := max(memory, file.size(t)); got > tt.most {
			t.Errorf("%d volumes: got %d bytes, want at most %d", tt.volumes, got, tt.most)
		}
	}
}

func TestFileSurvives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := newTestFile(t)
		step := func() error {
			time.Sleep(StepLength)
			file.store.record(1, time.Now(), busyStep(10, StepLength, 100))
			return file.save()
		}
		expectLost := func(after string, least, most int) {
			t.Helper()
			if got := file.lost(t); got < least || got > most {
				t.Errorf("after %s: lost %d frames, want %d to %d", after, got, least, most)
			}
		}

		for range 500 {
			must(t, step())
		}
		expectLost("the ring has wrapped", 0, 0)
		if got := file.size(t); got > 700<<10 {
			t.Errorf("got a file of %d bytes, want it rewritten before 700 KiB", got)
		}

		file.hasRoom = func(uint64) bool { return false }
		if step() == nil {
			t.Error("the history was saved on a full disk")
		}
		file.hasRoom = func(uint64) bool { return true }
		must(t, step())
		expectLost("a lack of room", 0, 0)

		must(t, os.Remove(file.path))
		must(t, os.Symlink("/dev/full", file.path))
		if step() == nil {
			t.Error("a write to /dev/full succeeded")
		}
		must(t, step())
		expectLost("a failed write", 0, 0)

		must(t, os.Truncate(file.path, file.size(t)-9))
		must(t, step())
		expectLost("a torn write", 0, 1)

		must(t, file.rewrite())
		data, err := os.ReadFile(file.path)
		must(t, err)
		rnd := seed.Rand(t)
		for range 20 {
			data[rnd.IntN(len(data))]++
		}
		must(t, os.WriteFile(file.path, data, 0o600))
		expectLost("corruption", 1, 20)

		file.seed++
		expectLost("joining another cluster", len(file.store.takeForSaving(true /* all */)), math.MaxInt)
	})
}

// TestPercentiles merges a fast leader's requests with a few slow ones of another.
func TestPercentiles(t *testing.T) {
	rnd := seed.Rand(t)
	var all []time.Duration
	var sum volumeTotals
	for _, leader := range []struct{ requests, median float64 }{{97_000, 200e3}, {3000, 80e6}} {
		var totals volumeTotals
		for range int(leader.requests) {
			took := time.Duration(leader.median * math.Exp(rnd.NormFloat64()))
			all = append(all, took)
			totals.latencies[binOf(took)]++
			totals.Longest = max(totals.Longest, took)
		}
		stored := decodeVolume(totals.appendTo(nil))
		sum.merge(&stored)
	}

	slices.Sort(all)
	point := sum.point(time.Time{})
	for percent, got := range map[int]time.Duration{50: point.P50, 95: point.P95, 99: point.P99} {
		if want := all[len(all)*percent/100]; (got - want).Abs() > want/10 {
			t.Errorf("p%d: got %v, want about %v", percent, got, want)
		}
	}
}

func TestMachinePoint(t *testing.T) {
	after := Reading{Stalled: time.Second, Writes: 100, Writing: 2 * time.Second, RoundTrip: time.Millisecond}
	after.Kernel = resources.Sample{
		CPU:     resources.CPU{Total: 40 * time.Second, Idle: 30 * time.Second, Process: 4 * time.Second},
		Memory:  resources.Memory{Machine: 4 << 30, Used: 1 << 30},
		Network: resources.Network{Received: 5000},
	}
	var before Reading
	before.Kernel.Network.Sent = 99 // this counter is reset

	for quota, cpu := range map[float64]float64{0: 25, 0.5: 80} {
		after.Kernel.CPU.Quota = quota
		sum := newContent(&before, &after, StepLength, nil)
		sum.extend(decode(sum.encode(), noVolumes))

		want := api.NodePoint{
			CPUPercent: cpu, CPUStalledPercent: 10, MemoryBytes: 1 << 30, MemoryLimitBytes: 4 << 30,
			DiskLatency: 20 * time.Millisecond, DiskBusyPercent: 20, ReceivedBytes: 500, RoundTrip: time.Millisecond,
		}
		if got := sum.machine.point(time.Time{}, 2); !reflect.DeepEqual(got, want) {
			t.Errorf("quota %v: got %+v, want %+v", quota, got, want)
		}
	}
}

// TestStoredHistory reads a record as release 1.1 writes it, with a section of an unknown kind.
func TestStoredHistory(t *testing.T) {
	record, err := hex.DecodeString("ff4848310000002abb1a9a2403090201" +
		"010b0102030405060708090a0b030401640506630101040e0701020304050607080902020103")
	must(t, err)
	file := newTestFile(t)
	must(t, os.WriteFile(file.path, record, 0o600))
	must(t, file.load())

	want := &content{
		machine: machineTotals{
			elapsedMS: 1, cpuUsedMS: 2, cpuAvailableMS: 3, stalledMS: 4, logWrites: 5, writingUS: 6,
			receivedBytes: 7, sentBytes: 8, memoryMiB: 9, memoryLimitMiB: 10, roundTripUS: 11,
		},
		disks: []api.DiskPoint{{Name: "d", Fast: true, UsedBytes: 5, TotalBytes: 6}},
		volumes: map[uint32]volumeTotals{7: {
			Counts:    Counts{Ops: 4, Read: 5, Written: 6, Limited: 7, Took: 8000, Longest: 9000},
			led:       time.Millisecond,
			latencies: histogram{2: 1, 3: 3},
			space:     Space{Used: 2, Snapshots: 3},
		}},
	}
	if got := decode(file.store.frame(hourly, 9, 2).Data, allVolumes); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
