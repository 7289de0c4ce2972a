package alert

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

var (
	throttled   = api.ResourceStatus{CPU: api.CPUUsage{StalledPercent: 70, Limit: 0.1, ThrottledPercent: 99}}
	outOfMemory = api.ResourceStatus{Memory: api.MemoryUsage{UsedBytes: 250 << 20, LimitBytes: 256 << 20}}
	busy        = api.ResourceStatus{
		CPU:    api.CPUUsage{StalledPercent: 10, Pauses: 1, PressurePercent: 99},
		Memory: api.MemoryUsage{UsedBytes: 250 << 30, LimitBytes: 256 << 30},
		Disk:   api.DiskUsage{Flush: time.Millisecond, BusyPercent: 90, PressurePercent: 60},
	}
)

// using returns a change that makes the named nodes report the given resources.
func using(usage api.ResourceStatus, names ...string) func(s *api.Status) {
	return func(s *api.Status) {
		for _, name := range names {
			s.NodeNamed(name).Resources = new(usage)
		}
	}
}

func waitedOnce(s *api.Status) {
	s.Volumes[0].LongWaits = api.LongWaits{Longest: 9 * time.Second, FirstAgo: time.Second}
}

func waitedRepeatedly(s *api.Status) {
	s.Volumes[0].LongWaits = api.LongWaits{Longest: 9 * time.Second, FirstAgo: 10 * time.Second}
}

func TestScarceResource(t *testing.T) {
	paused := api.ResourceStatus{CPU: api.CPUUsage{StalledPercent: 15, Pauses: 4}}
	stolen := api.ResourceStatus{CPU: api.CPUUsage{StalledPercent: 60, StealPercent: 80}}
	paging := api.ResourceStatus{CPU: api.CPUUsage{StalledPercent: 60}, Memory: api.MemoryUsage{PressurePercent: 50}}
	flushing := api.ResourceStatus{Disk: api.DiskUsage{Flush: 30 * time.Millisecond, BusyPercent: 90}}
	preempted := api.ResourceStatus{CPU: api.CPUUsage{PressurePercent: 100}, Disk: flushing.Disk}
	queued := api.ResourceStatus{CPU: api.CPUUsage{QueuedPercent: 90}}
	buffering := api.ResourceStatus{Memory: api.MemoryUsage{QueuedPercent: 90}}
	backedUp := api.ResourceStatus{Memory: buffering.Memory, Disk: flushing.Disk}
	thrashing := api.ResourceStatus{CPU: throttled.CPU, Memory: api.MemoryUsage{ThrashingPercent: 60}}
	distant := api.ResourceStatus{Network: api.NetworkUsage{RoundTrip: 80 * time.Millisecond}}

	for name, tt := range map[string]struct {
		usage  api.ResourceStatus
		waits  bool
		scarce api.Resource
		remedy string // of the only alert, or "" if the status is OK
	}{
		"busy":              {usage: busy},
		"busy and slow":     {busy, true, api.ResourceCPU, "more CPU"},
		"throttled":         {throttled, false, api.ResourceCPU, "CPU limit"},
		"queued":            {usage: queued, scarce: api.ResourceCPU},
		"paused":            {paused, false, api.ResourceCPU, "what pauses"},
		"stolen":            {stolen, false, api.ResourceCPU, "CPU credits"},
		"paging":            {paging, false, api.ResourceMemory, "more memory"},
		"flushing":          {usage: flushing, scarce: api.ResourceDisk},
		"flushing and slow": {flushing, true, api.ResourceDisk, "faster disk"},
		"preempted, slow":   {preempted, true, api.ResourceCPU, "more CPU"},
		"distant":           {usage: distant},
		"distant and slow":  {distant, true, api.ResourceNetwork, "bandwidth"},
		"full pools":        {usage: buffering, scarce: api.ResourceMemory},
		"full pools, slow":  {buffering, true, api.ResourceMemory, "more memory"},
		"disk fills pools":  {backedUp, true, api.ResourceDisk, "faster disk"},
		"thrashing":         {thrashing, false, api.ResourceMemory, "more memory"},
		"no evidence":       {waits: true, remedy: "journalctl"},
	} {
		s := healthy()
		using(tt.usage, "a")(s)
		if tt.waits {
			waitedRepeatedly(s)
		}
		Fill(s)

		if got := s.Nodes[0].Resources; got.Scarce != tt.scarce || (got.Evidence == "") != (tt.scarce == "") {
			t.Errorf("%s: %q is scarce with the evidence %q, want %q", name, got.Scarce, got.Evidence, tt.scarce)
		}
		got := strings.Join(s.Warnings(), "\n")
		if len(s.Alerts) > 1 || (got == "") != (tt.remedy == "") || !strings.Contains(got, tt.remedy) {
			t.Errorf("%s: got the alerts %q, want only the remedy %q", name, got, tt.remedy)
		}
	}
}

// TestNoFalseBlame checks which advice goes away when another explanation is known.
func TestNoFalseBlame(t *testing.T) {
	fault := func(kind api.FaultKind, peer string, lasted time.Duration) situation {
		return situation{func(s *api.Status) {
			s.Nodes[0].Faults = []api.Fault{{Kind: kind, Node: "a", Peer: peer, For: lasted}}
		}}
	}
	waiting := situation{func(s *api.Status) { s.Volumes[0].WaitingFor = 3 * time.Second }}
	silent := situation{func(s *api.Status) {
		silence(s, "b", "c")
		leaderlessFor(s, time.Minute)
	}}
	connected := func(s *api.Status) {
		s.Nodes[1].Connected = true
		s.Nodes[2].Connected = true
	}
	mildlyStarved := using(api.ResourceStatus{CPU: api.CPUUsage{StalledPercent: 30}}, "b")
	starved := func(names ...string) func(*api.Status) { return using(throttled, names...) }

	for name, tt := range map[string]struct {
		symptom     situation
		explanation func(*api.Status)
		advice      string
		stays       bool
	}{
		"slow disk":        {fault(api.FaultDiskSlow, "", 0), starved("a"), "smartctl", false},
		"another's disk":   {fault(api.FaultDiskSlow, "", 0), starved("b"), "smartctl", true},
		"short hang":       {fault(api.FaultDiskHangs, "", 2*time.Second), starved("a"), "dmesg", false},
		"long hang":        {fault(api.FaultDiskHangs, "", time.Minute), starved("a"), "dmesg", true},
		"loss":             {fault(api.FaultLossy, "b", 0), starved("b"), "cable", false},
		"lasting loss":     {fault(api.FaultLossy, "b", time.Minute), starved("b"), "cable", false},
		"no other alert":   {fault(api.FaultLossy, "b", time.Minute), mildlyStarved, "cable", true},
		"no link":          {fault(api.FaultNoLink, "b", 4*time.Second), starved("a"), "network", false},
		"waiting requests": {waiting, starved("a"), "Check the disk", false},
		"slow nodes":       {silent, connected, "Start", false},
		"lost nodes":       {silent, starved("a"), "Start nodes b and c\n", true},
		"one follower":     {situation{waitedRepeatedly}, starved("b"), "journalctl", true},
		"both followers":   {situation{waitedRepeatedly}, starved("b", "c"), "journalctl", false},
	} {
		if got := tt.symptom.advice(); !strings.Contains(got, tt.advice) {
			t.Errorf("%s: got %q without the explanation, want %q", name, got, tt.advice)
		}
		got := slices.Concat(tt.symptom, situation{tt.explanation}).advice()
		if strings.Contains(got, tt.advice) != tt.stays {
			t.Errorf("%s: got %q, want it to contain %q: %t", name, got, tt.advice, tt.stays)
		}
	}
}

func TestLongestWaitText(t *testing.T) {
	for waits, want := range map[api.LongWaits]string{
		{Longest: 3 * time.Second}:                             "3.0 s",
		{Longest: 3 * time.Second, Estimated: 4 * time.Second}: "3.0 s",
		{Longest: 3 * time.Second, Estimated: 9 * time.Second}: "an estimated 9.0 s",
	} {
		if got := longestWaitText(waits); got != want {
			t.Errorf("%+v: got %q, want %q", waits, got, want)
		}
	}
}

func TestMemoryBelowMinimum(t *testing.T) {
	s := healthy()
	for i := range s.Nodes {
		s.Nodes[i].Resources = &api.ResourceStatus{Memory: api.MemoryUsage{LimitBytes: 1 << 30}}
	}
	s.NodeNamed("b").Resources.Memory.LimitBytes = 96 << 20
	s.NodeNamed("w").Resources.Memory.LimitBytes = 96 << 20 // enough for a witness

	if got := texts(s, "memory-short"); len(got) != 1 || !strings.Contains(got[0], "node b") {
		t.Errorf("got the alerts %q, want one about node b", got)
	}
}
