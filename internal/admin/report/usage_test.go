package report

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
)

func TestUsageSteps(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		seconds          int
		stalled, writing time.Duration // in each of those seconds
		cpu              api.CPUUsage
		disk             api.DiskUsage
	}{
		"one pause": {1, time.Minute, time.Minute, api.CPUUsage{Pauses: 1}, api.DiskUsage{}},
		"one hang":  {1, 0, time.Minute, api.CPUUsage{}, api.DiskUsage{Flush: 6 * time.Second}},
		"throttled": {30, 800 * ms, 810 * ms, api.CPUUsage{StalledPercent: 76}, api.DiskUsage{Flush: ms}},
		"slow disk": {30, 0, 800 * ms, api.CPUUsage{}, api.DiskUsage{Flush: 80 * ms, BusyPercent: 76}},
	} {
		var usage Usage
		var now time.Time
		for range tt.seconds {
			now = now.Add(time.Second)
			usage.addStep(usageStep{end: now, stalled: tt.stalled, writes: logWrites{count: 10, took: tt.writing}})
		}
		if got := usage.Status(); got.CPU != tt.cpu || got.Disk != tt.disk {
			t.Errorf("%s: got %+v and %+v, want %+v and %+v", name, got.CPU, got.Disk, tt.cpu, tt.disk)
		}

		usage.addStep(usageStep{end: now.Add(api.ResourceWindow)})
		if got := usage.Status(); *got != (api.ResourceStatus{}) {
			t.Errorf("%s: got %+v after it has ended, want nothing", name, got)
		}
	}
}

func TestHangingWriteCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var usage Usage
		expect := func(when string, wantCount int64) {
			usage.addStep(usageStep{end: time.Now(), writes: usage.takeWrites()})
			if count, took := usage.Writes(); count != wantCount || took != time.Minute {
				t.Errorf("%s: got %d writes in %v, want %d in a minute", when, count, took, wantCount)
			}
		}

		began := usage.beginWrite()
		time.Sleep(time.Minute)
		expect("during the write", 0)
		usage.endWrite(new(timedLog), began)
		expect("after the write", 1)
	})
}

func TestUsageOfKernel(t *testing.T) {
	const s = time.Second
	counted := resources.CPU{Periods: 100, ThrottledPeriods: 90, Total: 40 * s, Idle: 20 * s, Steal: 5 * s}
	for name, tt := range map[string]struct {
		first, last resources.CPU
		want        api.CPUUsage
	}{
		"busy":      {last: counted, want: api.CPUUsage{ThrottledPercent: 90, StealPercent: 25}},
		"idle":      {last: resources.CPU{Total: 40 * s, Idle: 40*s - s/50, Steal: s / 100}},
		"reset":     {first: counted},
		"new quota": {first: resources.CPU{Quota: 1}, last: counted},
	} {
		var usage Usage
		usage.addSample(kernelSample{Sample: resources.Sample{CPU: tt.first}, at: time.Unix(0, 0)})
		usage.addSample(kernelSample{Sample: resources.Sample{CPU: tt.last}, at: time.Unix(10, 0)})
		if got := usage.Status().CPU; got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestUsageOfMemory(t *testing.T) {
	for name, tt := range map[string]struct {
		heap      resources.Heap
		poolsFull bool
		want      api.MemoryUsage
	}{
		"busy":       {heap: resources.Heap{Live: 100, Goal: 200, Collections: 50}},
		"idle":       {heap: resources.Heap{Live: 100, Goal: 105, Collections: 1}},
		"full pools": {poolsFull: true, want: api.MemoryUsage{QueuedPercent: 5}},
		"thrashing": {
			heap: resources.Heap{Live: 100, Goal: 105, Collections: 50},
			want: api.MemoryUsage{ThrashingPercent: 50},
		},
	} {
		var usage Usage
		usage.addSample(kernelSample{at: time.Unix(0, 0)})
		usage.addSample(kernelSample{Sample: resources.Sample{Heap: tt.heap}, at: time.Unix(10, 0)})
		usage.addStep(usageStep{poolsFull: tt.poolsFull})
		if got := usage.Status().Memory; got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		var waits Waits
		for i, step := range []struct {
			after, waited time.Duration
			want          api.LongWaits
		}{
			{0, s, api.LongWaits{}},
			{0, 3 * s, api.LongWaits{Longest: 3 * s}},
			{0, 9 * s, api.LongWaits{Longest: 9 * s}},
			{5 * s, 2 * s, api.LongWaits{Longest: 9 * s, FirstAgo: 5 * s}},
			{16 * s, 0, api.LongWaits{Longest: 2 * s, FirstAgo: 16 * s, LastAgo: 16 * s}},
			{4 * s, 0, api.LongWaits{}},
		} {
			time.Sleep(step.after)
			for range 100 {
				waits.Record(step.waited)
			}
			if got := waits.Recent(); got != step.want {
				t.Errorf("step %d: got %+v, want %+v", i, got, step.want)
			}
		}

		waits.RecordEstimate(5 * s)
		time.Sleep(s)
		waits.Record(2 * s)
		want := api.LongWaits{Longest: 2 * s, Estimated: 5 * s, FirstAgo: s}
		if got := waits.Recent(); got != want {
			t.Errorf("with an estimate: got %+v, want %+v", got, want)
		}
	})
}
