package loadgen

import (
	"context"
	"testing"
	"time"
)

// runWorkload runs a workload long enough for a fault in any operation to show, and then verifies
// it.
func runWorkload(t *testing.T, s *fakeServer) Report {
	t.Helper()
	w, err := StartWorkload(t.Context(), WorkloadConfig{
		Mount: s.mount, FileBytes: 64 << 10, Files: 3, Names: 20, LockInterval: time.Microsecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close(context.Background())
	enough := func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.calls["LOCKT held"] > 3*heldLocks && s.calls["WRITE counter"] > 40 && s.calls["WRITE writer-0-4"] > 0 &&
			s.calls["WRITE writer-1-4"] > 1 && s.calls["RENAME name-00000030"] > 0
	}
	until(t, w, enough)
	r, err := w.Verify(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// until polls until the workload has done enough. The fake has no event for that.
func until(t *testing.T, w *Workload, enough func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !enough(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the workload stands still: %+v", w.Live())
		}
	}
}

func TestWorkloadHealthy(t *testing.T) {
	r := runWorkload(t, newFakeServer())
	if !r.OK() || len(r.Problems) != 0 {
		t.Errorf("a healthy server: %+v", r)
	}
	if r.Ops == 0 || r.AckedBytes == 0 {
		t.Errorf("nothing was done: %+v", r)
	}
}

// TestWorkloadDetectsFaults checks that a single occurrence of each server fault is detected.
func TestWorkloadDetectsFaults(t *testing.T) {
	lost := func(r Report) bool { return r.Lost > 0 && r.Doubled == 0 && r.LocksLost == 0 && r.Errors == 0 }
	doubled := func(r Report) bool { return r.Lost == 0 && r.Doubled > 0 && r.LocksLost == 0 && r.Errors == 0 }
	unlocked := func(r Report) bool { return r.LocksLost > 0 }
	failed := func(r Report) bool { return r.Errors == 1 && r.Lost == 0 && r.LocksLost == 0 }
	tests := []struct {
		name  string
		fault func(op, name string, nth int) fault
		found func(Report) bool
	}{
		{"acknowledged append dropped", on("WRITE", "writer-1-4", 2, drop), lost},
		{"first append dropped", on("WRITE", "writer-0-4", 1, drop), lost},
		{"append of a removed file dropped", on("WRITE", "writer-0-0", 3, drop), lost},
		{"bit flipped", on("WRITE", "writer-0-4", 1, corrupt), lost},
		{"increment dropped", on("WRITE", "counter", 33, drop), lost},
		{"creation executed twice", on("OPEN", "new-00000024", 1, twice), doubled},
		{"rename executed twice", on("RENAME", "name-00000024", 1, twice), doubled},
		{"removal executed twice", on("REMOVE", "name-00000005", 1, twice), doubled},
		{"rename dropped", on("RENAME", "name-00000024", 1, drop), func(r Report) bool { return r.Lost+r.Doubled > 0 }},
		{"locks forgotten", on("WRITE", "writer-0-3", 2, forget), unlocked},
		{"an error", on("WRITE", "writer-0-3", 2, fail), failed},
		{"an error of a lock", on("LOCK", "counter", 20, fail), failed},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := newFakeServer()
			s.fault = tt.fault
			r := runWorkload(t, s)
			if r.OK() || !tt.found(r) || len(r.Problems) == 0 {
				t.Errorf("not found, or something else: %+v", r)
			}
		})
	}
}

func TestRecordsDiffer(t *testing.T) {
	seen := make(map[string]bool)
	for w := range 3 {
		for n := range uint64(100) {
			r := appendRecord(nil, w, n)
			if len(r) > maxRecordBytes {
				t.Fatalf("record of %d bytes", len(r))
			}
			if again := appendRecord(nil, w, n); string(again) != string(r) {
				t.Fatal("a record is not determined by its numbers")
			}
			if seen[string(r)] {
				t.Fatal("two records are equal")
			}
			seen[string(r)] = true
		}
	}
}
