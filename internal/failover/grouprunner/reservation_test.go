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
	d := newDisks(machine)
	d.persist = func(_ context.Context, _ string, args ...string) (string, error) {
		out := "PR generation=0x4, 2 registered reservation keys follow:"
		switch action := args[1]; {
		case action == "--read-keys":
			for _, key := range s.keys {
				out += "\n    " + key
			}
		case action == "--read-reservation":
			out += "\n    Key=" + s.keys[s.holder] + "\n    scope: LU_SCOPE,  type: Write Exclusive"
		case action == "--register-ignore":
			s.keys[machine] = d.key
		case s.keys[machine] == "", action == "--preempt-abort":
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
	return d
}

// TestLockOut checks that only one of two machines wins, even if the loser registers a key again
// under any name of the disk.
func TestLockOut(t *testing.T) {
	ctx := t.Context()
	disk := &scsiDisk{keys: map[string]string{}}
	a, b := disk.attach("a"), disk.attach("b")
	ofA, errA := a.register(ctx, "/dev/sda")
	ofB, errB := b.register(ctx, "/dev/sda")
	if err := errors.Join(errA, errB, a.lockOut(ctx, "/dev/sda", ofA.Registration)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"/dev/disk/by-id/x", "/dev/sda", "/dev/sda"} {
		if err := b.lockOut(ctx, "/dev/sda", ofB.Registration); !errors.Is(err, errKeyLost) {
			t.Fatalf("the loser gets %v", err)
		}
		if _, err := b.register(ctx, name); err != nil {
			t.Fatal(err)
		}
	}
	if now, err := a.register(ctx, "/dev/sda"); err != nil || now.Registration != ofA.Registration || len(now.Others) != 1 {
		t.Errorf("the winner sees %+v, %v", now, err)
	}
}

// TestReservation resumes a machine that believes that it still holds the group.
func TestReservation(t *testing.T) {
	ctx := t.Context()
	disk := &scsiDisk{keys: map[string]string{}}
	open := func(machine string, may bool) *reservation {
		return &reservation{disks: disk.attach(machine), device: "/dev/sda", mayRun: func() bool { return may }}
	}
	a := open("a", true)
	b := open("b", true)
	late := open("c", false)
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
			t.Fatalf("%s: %v, and %q has the disk", step.what, err, disk.holder)
		}
		if is, _ := a.check(ctx); (is == up) != (step.holder == "a") {
			t.Fatalf("%s: a finds %v", step.what, is)
		}
	}
}

// TestKeepWhileFencing checks that leases are extended while the disk is busy with fencing, but not
// after this machine has lost its key.
func TestKeepWhileFencing(t *testing.T) {
	ctx := t.Context()
	disk := &scsiDisk{keys: map[string]string{}}
	order := pair.Order{Device: config.Fence{Agent: config.FenceByDisk, With: []string{"device=/dev/sda"}}, Keep: time.Minute}
	r := &Runner{disks: disk.attach("a"), calls: make(chan func(), 2), cfg: Config{
		Log:  slog.New(slog.DiscardHandler),
		Pair: func(context.Context, pair.Report) (pair.Order, error) { return order, nil },
	}}
	p := &partner{runner: r, device: order.Device, job: make(chan pair.Report)}
	var err error
	if p.report.Disk, err = r.disks.register(ctx, "/dev/sda"); err != nil {
		t.Fatal(err)
	}
	r.disks.mu.Lock()
	defer r.disks.mu.Unlock()
	for _, when := range []string{"with its key", "without"} {
		p.step(ctx)
		p.work.Wait()
		if len(r.calls) != 1 {
			t.Fatalf("%s: groups have got more time %d times in all", when, len(r.calls))
		}
		clear(disk.keys)
	}
}
