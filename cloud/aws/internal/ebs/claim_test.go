package ebs

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/amazon/amazontest"
	"holdfast/test/awstest"
)

// world is a volume in zone a that is attached to the instance old.
type world struct {
	*awstest.Cloud
	t        *testing.T
	selector Selector
	old      *awstest.Instance
	volume   *awstest.Volume
	said     string
}

func newWorld(t *testing.T, byID bool) *world {
	w := &world{Cloud: amazontest.New(t), t: t, selector: Selector{Key: "Name", Value: "nfs"}}
	w.old, w.volume = w.Launch("a", "10.0.0.11/24", "nfs"), w.AddVolume("a", "nfs")
	w.AddVolume("a", "unrelated")
	w.Change(func() {
		v := w.volume
		v.State = "in-use"
		v.Holder = w.old
		v.Attachment = "attached"
		v.Device = "/dev/sdf"
		v.Tags["aws:cloudformation:stack-name"] = "x"
	})
	if byID {
		w.selector = Selector{ID: w.volume.ID}
	}
	return w
}

var scope = amazon.Scope{Group: "nfs"}

// claim runs a claim on a new instance, under the policy for that claim. If brief is set, the claim
// is expected to wait in vain, until the wait is over or the zone counts as failed.
func (w *world) claim(zone string, maxLoss time.Duration, brief bool) (*Volume, error) {
	time.Sleep(amazontest.Delay) // for the cloud's cached answers
	amazontest.Restrict(w.t, w.Cloud, w.selector.Permissions(scope, maxLoss))
	c := &Claim{
		Client: amazontest.Connect(w.t, w.Cloud, w.Launch(zone, "10.0.0.12/24", "nfs")), Selector: w.selector, MaxLoss: maxLoss,
		Wait: time.Minute, Poll: amazontest.Delay / 4,
	}
	if brief {
		c.Wait = 5 * amazontest.Delay
	}
	c.Say = func(text string) {
		w.said += text + "\n"
		if strings.Contains(text, "LOST") || strings.Contains(text, "without loss") {
			c.Wait = time.Minute
		}
	}
	v, err := c.Run(w.t.Context())
	if err == nil {
		w.Change(func() {
			if a := v.attachment(); *a.InstanceId != c.Client.Instance || a.State != "attached" {
				w.t.Errorf("the claim has ended with %+v", a)
			}
		})
	}
	return v, err
}

// unchanged fails the test if any call has changed something.
func (w *world) unchanged() {
	w.t.Helper()
	if calls := w.Calls(); slices.ContainsFunc(calls, func(call string) bool { return !strings.Contains(call, ":Describe") }) {
		w.t.Errorf("something was changed: %v", slices.Compact(calls))
	}
}

func TestTakesVolumeFromDeadInstance(t *testing.T) {
	for name, kill := range map[string]func(w *world){
		"terminated": func(w *world) { w.Terminate(w.old) },
		"stopped":    func(w *world) { w.Change(func() { w.old.State = "stopped" }) },
		"described as stopped, but started since": func(w *world) { w.Change(func() { w.old.Described = "stopped" }) },
		"impaired": func(w *world) { w.Change(func() { w.old.Impaired = true }) },
		"unhealthy, with a failing API": func(w *world) {
			w.Change(func() { w.old.Unhealthy = true })
			w.Inject("*", awstest.Throttled(8))
			w.Inject("AttachVolume", &awstest.Fault{Code: "InternalError", Status: 500, Times: 4})
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, name == "impaired")
			kill(w)
			if v, err := w.claim("a", 0, false); err != nil || v.ID() != w.volume.ID {
				t.Fatalf("%v\n%s", err, w.said)
			}
		})
	}
}

func TestRefusals(t *testing.T) {
	impair := func(w *world) { w.old.Impaired = true }
	for _, tt := range []struct {
		name, zone string
		maxLoss    time.Duration
		change     func(w *world)
		is         error
		says       string
	}{
		{name: "a healthy holder", zone: "a", change: func(*world) {}, is: ErrInUse},
		{name: "a healthy holder in another zone", zone: "b", maxLoss: time.Hour, change: func(*world) {}, is: ErrInUse},
		{name: "another zone", zone: "b", change: impair, is: ErrOtherZone},
		{name: "no match", zone: "a", change: func(w *world) { w.selector.Value = "typo" }, says: "no volume"},
		{name: "multi-attach", zone: "a", change: func(w *world) { w.volume.MultiAttach = true }, says: "Multi-Attach"},
		{name: "replaced", zone: "a", change: func(w *world) { w.volume.Tags[tagReplacedBy] = "vol-1" }, says: "no longer exists"},
		{name: "a holder in another group", zone: "a", change: func(w *world) {
			impair(w)
			w.old.Group = "db"
			w.volume.Tags[TagFileSystem] = "x"
		}, says: "may not call StopInstances"},
		{name: "an unrelated stopped instance", zone: "a", change: func(w *world) {
			w.old.State = "stopped"
			w.old.Group = ""
		}, says: "has never used"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t, false)
			w.AddSnapshot(w.volume, time.Minute)
			w.Change(func() { tt.change(w) })
			_, err := w.claim(tt.zone, tt.maxLoss, true)
			if err == nil || (tt.is != nil && !errors.Is(err, tt.is)) || !strings.Contains(amazon.Text(err), tt.says) {
				t.Errorf("error: %v", err)
			}
			w.unchanged()
		})
	}
	w := newWorld(t, false)
	w.AddVolume("b", "nfs")
	if _, err := w.claim("a", 0, true); err == nil || !strings.Contains(err.Error(), "several volumes") {
		t.Errorf("with two matches: %v", err)
	}
}

// TestWorkingZoneLosesNothing moves a volume to another zone and back.
func TestWorkingZoneLosesNothing(t *testing.T) {
	for _, byID := range []bool{false, true} {
		w := newWorld(t, byID)
		scheduled := w.AddSnapshot(w.volume, time.Minute)
		w.Change(func() { w.old.Unhealthy = true })
		w.Inject("CreateSnapshot", awstest.Throttled(20))
		w.Change(func() { w.volume.SnapshotTime = 5 * amazontest.Delay })
		second, err := w.claim("b", time.Hour, false)
		if err != nil || *second.SnapshotId == scheduled || !second.CompleteCopyOf(w.volume.ID) {
			t.Fatalf("%v\n%s", err, w.said)
		}
		holder := w.Volumes()[2].Holder
		w.Terminate(holder)
		third, err := w.claim("a", time.Hour, false)
		if err != nil || !third.CompleteCopyOf(second.ID()) || third.CompleteCopyOf(w.volume.ID) || third.Tag("Name") != "nfs" {
			t.Fatalf("the original volume is outdated, but the claim returned %+v, %v\n%s", third, err, w.said)
		}
		last := w.Volumes()[3]
		w.Change(func() { last.Holder.State = "stopped" })
		if _, err := w.claim("a", time.Hour, false); err != nil {
			t.Fatal(err)
		}
		// The status is queried only while something is pending, which a slow test may not see.
		amazontest.RequireAllUsed(t, append(w.Calls(), "ec2:DescribeVolumeStatus"), w.selector.Permissions(scope, time.Hour))
	}
}

func TestFailedZone(t *testing.T) {
	for _, tt := range []struct {
		name string
		ages []time.Duration
		down string // the state in which the old instance is stuck
		says string
	}{
		{"the instance cannot be stopped", []time.Duration{50 * time.Minute, 20 * time.Minute, 3 * time.Hour}, "running", "which is 20m"},
		{"no snapshot can be taken", []time.Duration{20 * time.Minute}, "stopped", "LATER WRITES ARE LOST"},
		{"too old", []time.Duration{3 * time.Hour}, "running", "allows only 1h"},
		{"none", nil, "running", "no completed snapshot"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t, false)
			want := ""
			for _, age := range tt.ages {
				if id := w.AddSnapshot(w.volume, age); age == 20*time.Minute {
					want = id
				}
			}
			w.FailZone("a")
			w.Change(func() {
				w.old.State = tt.down
				w.old.Unhealthy = true
			})
			v, err := w.claim("b", time.Hour, true)
			if want == "" {
				if !amazon.Refused(err) || !strings.Contains(err.Error(), tt.says) || len(w.Volumes()) != 2 {
					t.Errorf("error: %v; %d volumes", err, len(w.Volumes()))
				}
				return
			}
			if err != nil || *v.SnapshotId != want || v.CompleteCopyOf(w.volume.ID) || !strings.Contains(w.said, tt.says) {
				t.Fatalf("%+v, %v\n%s", v, err, w.said)
			}
			if next, err := w.selector.Successor(t.Context(), amazontest.Connect(t, w.Cloud, w.old), w.volume.ID); err != nil || next != v.ID() {
				t.Errorf("the old instance sees the successor %q, %v", next, err)
			}
		})
	}
}

// TestSetbacksLoseNothing covers trouble that is no evidence of a failed zone.
func TestSetbacksLoseNothing(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(v *awstest.Volume)
		says   string
	}{
		"a slow snapshot":    {change: func(v *awstest.Volume) { v.SnapshotTime = 20 * amazontest.Delay }},
		"a failed snapshot":  {change: func(v *awstest.Volume) { v.FailSnapshots = 1 }},
		"a failed copy":      {change: func(v *awstest.Volume) { v.FailCopies = 1 }},
		"no snapshot works":  {func(v *awstest.Volume) { v.FailSnapshots = 9 }, "snapshots of"},
		"no copy works":      {func(v *awstest.Volume) { v.FailCopies = 9 }, "KMS key"},
		"a slow forced stop": {func(v *awstest.Volume) { v.Holder.State = "stopping" }, "gave up"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, false)
			w.AddSnapshot(w.volume, time.Minute)
			w.Change(func() { w.old.State = "stopped"; tt.change(w.volume) })
			v, err := w.claim("b", time.Hour, true)
			if (tt.says == "" && (err != nil || !v.CompleteCopyOf(w.volume.ID))) || (tt.says != "" && (err == nil || !strings.Contains(err.Error(), tt.says))) {
				t.Fatalf("%v\n%s", err, w.said)
			}
			if err != nil { // the original is still usable
				w.Change(func() { w.old.State = "stopped" })
				if v, err := w.claim("a", time.Hour, false); err != nil || v.ID() != w.volume.ID {
					t.Errorf("in the original zone: %v\n%s", err, w.said)
				}
			}
		})
	}
}

func TestUsedCopyIsNeverIgnored(t *testing.T) {
	w := newWorld(t, false)
	w.Terminate(w.old)
	if _, err := w.claim("b", time.Hour, false); err != nil {
		t.Fatal(err)
	}
	used := w.Volumes()[2]
	w.Change(func() {
		used.State = "error"
		used.Holder = nil
	})
	if _, err := w.claim("a", time.Hour, false); !amazon.Refused(err) {
		t.Errorf("the outdated original is not refused: %v", err)
	}
}

func TestRestoring(t *testing.T) {
	w := newWorld(t, false)
	amazontest.Restrict(t, w.Cloud, w.selector.Permissions(scope, time.Hour))
	restore := func(zone string, of *awstest.Volume) error {
		c := &Claim{Client: amazontest.Connect(t, w.Cloud, w.Launch(zone, "10.0.0.12/24", "nfs")), Selector: w.selector}
		_, err := c.replace(t.Context(), &Volume{types.Volume{VolumeId: &w.volume.ID}}, &types.Snapshot{SnapshotId: new(w.AddSnapshot(of, 0))}, false)
		return err
	}
	if err := restore("b", w.Volumes()[1]); !amazon.Denied(err) {
		t.Errorf("the snapshot of an unrelated volume: %v", err)
	}
	if err := errors.Join(restore("b", w.volume), restore("c", w.volume)); err != nil || len(w.Volumes()) != 3 {
		t.Errorf("two claims leave %d volumes: %v", len(w.Volumes()), err)
	}
}
