package loadgen

import (
	"context"
	"testing"
	"time"
)

// runWorkload runs a workload long enough for a fault in any operation to show, and then verifies
// it.
func runWorkload(t *testing.T, server *fakeServer) Report {
	t.Helper()
	workload, err := StartWorkload(t.Context(), WorkloadConfig{
		Mount: server.mount, FileBytes: 64 << 10, Files: 3, Names: 20, LockInterval: time.Microsecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer workload.Close(context.Background())

	enough := func() bool {
		server.mu.Lock()
		defer server.mu.Unlock()

		calls := server.calls
		locked := calls["LOCKT held"] > 3*heldLocks && calls["WRITE counter"] > 40
		appended := calls["WRITE writer-0-4"] > 0 && calls["WRITE writer-1-4"] > 1
		renamed := calls["RENAME name-00000030"] > 0
		return locked && appended && renamed
	}
	until(t, workload, enough)

	report, err := workload.Verify(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return report
}

// until polls until the workload has done enough. The fake has no event for that.
func until(t *testing.T, workload *Workload, enough func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for !enough() {
		if time.Now().After(deadline) {
			t.Fatalf("the workload has only reached %+v after a minute, want more progress", workload.Live())
		}
		time.Sleep(time.Millisecond)
	}
}

func TestWorkloadHealthy(t *testing.T) {
	report := runWorkload(t, newFakeServer())
	if !report.OK() || len(report.Problems) != 0 {
		t.Errorf("a healthy server: got %+v, want no problems", report)
	}
	if report.Ops == 0 || report.AckedBytes == 0 {
		t.Errorf("got %+v, want some operations and acknowledged bytes", report)
	}
}

// TestWorkloadDetectsFaults checks that a single occurrence of each server fault is detected.
func TestWorkloadDetectsFaults(t *testing.T) {
	onlyData := func(r Report) bool { return r.LocksLost == 0 && r.Errors == 0 }
	lost := func(r Report) bool { return r.Lost > 0 && r.Doubled == 0 && onlyData(r) }
	doubled := func(r Report) bool { return r.Lost == 0 && r.Doubled > 0 && onlyData(r) }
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
			server := newFakeServer()
			server.fault = tt.fault

			report := runWorkload(t, server)
			if report.OK() || !tt.found(report) || len(report.Problems) == 0 {
				t.Errorf("got %+v, want a failure that counts and describes the fault %q", report, tt.name)
			}
		})
	}
}

func TestRecordsDiffer(t *testing.T) {
	seen := make(map[string]bool)
	for writer := range 3 {
		for n := range uint64(100) {
			record := appendRecord(nil, writer, n)
			if len(record) > maxRecordBytes {
				t.Fatalf("got a record of %d bytes, want at most %d", len(record), maxRecordBytes)
			}
			if again := appendRecord(nil, writer, n); string(again) != string(record) {
				t.Fatalf("record %d of writer %d differs the second time, want the same bytes", n, writer)
			}
			if seen[string(record)] {
				t.Fatalf("record %d of writer %d equals an earlier one, want all to differ", n, writer)
			}
			seen[string(record)] = true
		}
	}
}
