package grouprunner

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/pair"
)

// scsiDisk responds as sg_persist does. The lab tests use a real disk.
type scsiDisk struct {
	keys   map[string]string // keyed by machine
	holder string            // a machine
}

// attach returns the disk as a machine sees it.
func (s *scsiDisk) attach(machine string) *disks {
	view := newDisks(machine)
	view.persist = func(_ context.Context, _ string, args ...string) (string, error) {
		out := "PR generation=0x4, 2 registered reservation keys follow:"
		action := args[1]
		switch {
		case action == "--read-keys":
			for _, key := range s.keys {
				out += "\n    " + key
			}
		case action == "--read-reservation":
			out += "\n    Key=" + s.keys[s.holder] + "\n    scope: LU_SCOPE,  type: Write Exclusive"
		case action == "--register-ignore":
			s.keys[machine] = view.key
		case s.keys[machine] == "" || action == "--preempt-abort":
			return "", errors.New("refused")
		case action == "--reserve":
			s.holder = machine
		case action == "--release":
			s.holder = ""
		case action == "--preempt":
			victim := strings.TrimPrefix(args[3], "--param-sark=")
			if s.keys[s.holder] == victim {
				s.holder = machine
			}
			maps.DeleteFunc(s.keys, func(_, key string) bool { return key == victim })
		}
		return out, nil
	}
	return view
}

// TestLockOut checks that only one of two machines wins, even if the loser registers a key again
// under any name of the disk.
func TestLockOut(t *testing.T) {
	ctx := t.Context()
	disk := &scsiDisk{keys: map[string]string{}}
	a := disk.attach("a")
	b := disk.attach("b")

	ofA, errA := a.register(ctx, "/dev/sda")
	ofB, errB := b.register(ctx, "/dev/sda")
	lockErr := a.lockOut(ctx, "/dev/sda", ofA.Registration)
	if err := errors.Join(errA, errB, lockErr); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"/dev/disk/by-id/x", "/dev/sda", "/dev/sda"} {
		if err := b.lockOut(ctx, "/dev/sda", ofB.Registration); !errors.Is(err, errKeyLost) {
			t.Fatalf("lockOut by the loser: got %v, want %v", err, errKeyLost)
		}
		if _, err := b.register(ctx, name); err != nil {
			t.Fatal(err)
		}
	}

	got, err := a.register(ctx, "/dev/sda")
	if err != nil || got.Registration != ofA.Registration || len(got.Others) != 1 {
		t.Errorf("the winner sees %+v, %v; want the registration %q and one other key", got, err, ofA.Registration)
	}
}

// TestReservation resumes a machine that believes that it still holds the group.
func TestReservation(t *testing.T) {
	ctx := t.Context()
	disk := &scsiDisk{keys: map[string]string{}}
	open := func(machine string, may bool) *reservation {
		return &reservation{disks: disk.attach(machine), device: "/dev/sda", mayRun: func() bool { return may }}
	}
	a := open("a", true /* may */)
	b := open("b", true /* may */)
	late := open("c", false /* may */)

	for _, step := range []struct {
		what   string
		do     func(context.Context) error
		fails  bool
		holder string
	}{
		{"a starts", a.start, false, "a"},
		{"b takes over", b.start, false, "b"},
		{"a stops", a.stop, false, "b"},
		{"a starts again", a.start, true, "b"},
		{"c starts too late", late.start, true, "b"},
		{"b stops", b.stop, false, ""},
	} {
		if err := step.do(ctx); (err != nil) != step.fails || disk.holder != step.holder {
			t.Fatalf("%s: got the error %v and the holder %q, want an error: %v and %q",
				step.what, err, disk.holder, step.fails, step.holder)
		}
		if got, _ := a.check(ctx); (got == up) != (step.holder == "a") {
			t.Fatalf("%s: check on a: got %v, want up: %v", step.what, got, step.holder == "a")
		}
	}
}

// TestKeepWhileFencing checks that leases are extended while the disk is busy with fencing, but not
// after this machine has lost its key.
func TestKeepWhileFencing(t *testing.T) {
	ctx := t.Context()
	disk := &scsiDisk{keys: map[string]string{}}
	order := pair.Order{
		Device: config.Fence{Agent: config.FenceByDisk, With: []string{"device=/dev/sda"}},
		Keep:   time.Minute,
	}
	runner := &Runner{disks: disk.attach("a"), calls: make(chan func(), 2), cfg: Config{
		Log:  slog.New(slog.DiscardHandler),
		Pair: func(context.Context, pair.Report) (pair.Order, error) { return order, nil },
	}}
	p := &pairFencer{runner: runner, device: order.Device, jobResult: make(chan pair.Report)}

	var err error
	p.report.Disk, err = runner.disks.register(ctx, "/dev/sda")
	if err != nil {
		t.Fatal(err)
	}

	// Holding the mutex stands for fencing that is in progress.
	runner.disks.mu.Lock()
	defer runner.disks.mu.Unlock()
	for _, when := range []string{"with its key", "without"} {
		p.step(ctx)
		p.work.Wait()
		if len(runner.calls) != 1 {
			t.Fatalf("%s: the leases were extended %d times in all, want once", when, len(runner.calls))
		}
		clear(disk.keys)
	}
}
