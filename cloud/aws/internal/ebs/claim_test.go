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
	world := &world{Cloud: amazontest.New(t), t: t, selector: Selector{Key: "Name", Value: "nfs"}}
	world.old = world.Launch("a", "10.0.0.11/24", "nfs")
	world.volume = world.AddVolume("a", "nfs")
	world.AddVolume("a", "unrelated")

	world.Change(func() {
		v := world.volume
		v.State = "in-use"
		v.Holder = world.old
		v.Attachment = "attached"
		v.Device = "/dev/sdf"
		v.Tags["aws:cloudformation:stack-name"] = "x"
	})

	if byID {
		world.selector = Selector{ID: world.volume.ID}
	}
	return world
}

var scope = amazon.Scope{Group: "nfs"}

// claim runs a claim on a new instance, under the policy for that claim. If brief is set, the claim
// is expected to wait in vain, until the wait is over or the zone counts as failed.
func (w *world) claim(zone string, maxLoss time.Duration, brief bool) (*Volume, error) {
	time.Sleep(amazontest.Delay) // for the cloud's cached answers
	amazontest.Restrict(w.t, w.Cloud, w.selector.Permissions(scope, maxLoss))

	claim := &Claim{
		Client:   amazontest.Connect(w.t, w.Cloud, w.Launch(zone, "10.0.0.12/24", "nfs")),
		Selector: w.selector,
		MaxLoss:  maxLoss,
		Wait:     time.Minute,
		Poll:     amazontest.Delay / 4,
	}
	if brief {
		claim.Wait = 5 * amazontest.Delay
	}
	claim.Say = func(text string) {
		w.said += text + "\n"
		if strings.Contains(text, "LOST") || strings.Contains(text, "without loss") {
			claim.Wait = time.Minute
		}
	}

	volume, err := claim.Run(w.t.Context())
	if err != nil {
		return volume, err
	}

	w.Change(func() {
		if got := volume.attachment(); *got.InstanceId != claim.Client.InstanceID || got.State != "attached" {
			w.t.Errorf("the claim has left the volume %s to %s, want attached to %s",
				got.State, *got.InstanceId, claim.Client.InstanceID)
		}
	})
	return volume, nil
}

// unchanged fails the test if any call has changed something.
func (w *world) unchanged() {
	w.t.Helper()
	isChange := func(call string) bool { return !strings.Contains(call, ":Describe") }
	if calls := w.Calls(); slices.ContainsFunc(calls, isChange) {
		w.t.Errorf("got the calls %v, want only Describe calls", slices.Compact(calls))
	}
}

func TestTakesVolumeFromDeadInstance(t *testing.T) {
	for name, kill := range map[string]func(w *world){
		"terminated": func(w *world) { w.Terminate(w.old) },
		"stopped":    func(w *world) { w.Change(func() { w.old.State = "stopped" }) },
		"described as stopped, but started since": func(w *world) { w.Change(func() { w.old.StaleState = "stopped" }) },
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
			if v, err := w.claim("a", 0, false /* brief */); err != nil || v.ID() != w.volume.ID {
				t.Fatalf("claim: got %+v, %v; want volume %s\n%s", v, err, w.volume.ID, w.said)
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
		{
			name:    "a healthy holder in another zone",
			zone:    "b",
			maxLoss: time.Hour,
			change:  func(*world) {},
			is:      ErrInUse,
		},
		{name: "another zone", zone: "b", change: impair, is: ErrOtherZone},
		{name: "no match", zone: "a", change: func(w *world) { w.selector.Value = "typo" }, says: "no volume"},
		{name: "multi-attach", zone: "a", change: func(w *world) { w.volume.MultiAttach = true }, says: "Multi-Attach"},
		{
			name:   "replaced",
			zone:   "a",
			change: func(w *world) { w.volume.Tags[tagReplacedBy] = "vol-1" },
			says:   "no longer exists",
		},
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
			w := newWorld(t, false /* byID */)
			w.AddSnapshot(w.volume, time.Minute)
			w.Change(func() { tt.change(w) })

			_, err := w.claim(tt.zone, tt.maxLoss, true /* brief */)
			wrongKind := tt.is != nil && !errors.Is(err, tt.is)
			if err == nil || wrongKind || !strings.Contains(amazon.Text(err), tt.says) {
				t.Errorf("claim: got %v, want an error (of kind %v) that says %q", err, tt.is, tt.says)
			}
			w.unchanged()
		})
	}

	w := newWorld(t, false /* byID */)
	w.AddVolume("b", "nfs")
	if _, err := w.claim("a", 0, true /* brief */); err == nil || !strings.Contains(err.Error(), "several volumes") {
		t.Errorf("claim with two matches: got %v, want an error about several volumes", err)
	}
}

// TestWorkingZoneLosesNothing moves a volume to another zone and back.
func TestWorkingZoneLosesNothing(t *testing.T) {
	for _, byID := range []bool{false, true} {
		world := newWorld(t, byID)
		scheduled := world.AddSnapshot(world.volume, time.Minute)
		world.Change(func() { world.old.Unhealthy = true })
		world.Inject("CreateSnapshot", awstest.Throttled(20))
		world.Change(func() { world.volume.SnapshotTime = 5 * amazontest.Delay })

		second, err := world.claim("b", time.Hour, false /* brief */)
		if err != nil || *second.SnapshotId == scheduled || !second.CompleteCopyOf(world.volume.ID) {
			t.Fatalf("claim in zone b: got %+v, %v; want a complete copy from a new snapshot\n%s",
				second, err, world.said)
		}

		holder := world.Volumes()[2].Holder
		world.Terminate(holder)
		third, err := world.claim("a", time.Hour, false /* brief */)
		if err != nil {
			t.Fatalf("claim back in zone a: %v\n%s", err, world.said)
		}
		if !third.CompleteCopyOf(second.ID()) || third.CompleteCopyOf(world.volume.ID) || third.Tag("Name") != "nfs" {
			t.Fatalf("claim back in zone a: got %+v, want a copy named nfs of %s, not of the outdated original\n%s",
				third, second.ID(), world.said)
		}

		last := world.Volumes()[3]
		world.Change(func() { last.Holder.State = "stopped" })
		if _, err := world.claim("a", time.Hour, false /* brief */); err != nil {
			t.Fatal(err)
		}

		// The status is queried only while something is pending, which a slow test may not see.
		calls := append(world.Calls(), "ec2:DescribeVolumeStatus")
		amazontest.RequireAllUsed(t, calls, world.selector.Permissions(scope, time.Hour))
	}
}

func TestFailedZone(t *testing.T) {
	for _, tt := range []struct {
		name string
		ages []time.Duration
		down string // the state in which the old instance is stuck
		says string
	}{
		{
			"the instance cannot be stopped",
			[]time.Duration{50 * time.Minute, 20 * time.Minute, 3 * time.Hour},
			"running",
			"which is 20m",
		},
		{"no snapshot can be taken", []time.Duration{20 * time.Minute}, "stopped", "LATER WRITES ARE LOST"},
		{"too old", []time.Duration{3 * time.Hour}, "running", "allows only 1h"},
		{"none", nil, "running", "no completed snapshot"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			world := newWorld(t, false /* byID */)
			want := ""
			for _, age := range tt.ages {
				id := world.AddSnapshot(world.volume, age)
				if age == 20*time.Minute {
					want = id
				}
			}

			world.FailZone("a")
			world.Change(func() {
				world.old.State = tt.down
				world.old.Unhealthy = true
			})

			volume, err := world.claim("b", time.Hour, true /* brief */)
			if want == "" {
				if !amazon.Refused(err) || !strings.Contains(err.Error(), tt.says) || len(world.Volumes()) != 2 {
					t.Errorf("claim: got %v and %d volumes, want a refusal with %q and 2 volumes",
						err, len(world.Volumes()), tt.says)
				}
				return
			}
			if err != nil {
				t.Fatalf("claim: %v\n%s", err, world.said)
			}
			if *volume.SnapshotId != want || volume.CompleteCopyOf(world.volume.ID) ||
				!strings.Contains(world.said, tt.says) {
				t.Fatalf("claim: got %+v, want an incomplete copy from %s and the message %q\n%s",
					volume, want, tt.says, world.said)
			}

			next, err := world.selector.Successor(t.Context(), amazontest.Connect(t, world.Cloud, world.old),
				world.volume.ID)
			if err != nil || next != volume.ID() {
				t.Errorf("the old instance sees the successor %q, %v; want %s", next, err, volume.ID())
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
			w := newWorld(t, false /* byID */)
			w.AddSnapshot(w.volume, time.Minute)
			w.Change(func() {
				w.old.State = "stopped"
				tt.change(w.volume)
			})

			volume, err := w.claim("b", time.Hour, true /* brief */)
			if tt.says == "" {
				if err != nil || !volume.CompleteCopyOf(w.volume.ID) {
					t.Fatalf("claim: got %+v, %v; want a complete copy\n%s", volume, err, w.said)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), tt.says) {
				t.Fatalf("claim: got %v, want an error with %q\n%s", err, tt.says, w.said)
			}

			// After the failure, the original is still usable.
			w.Change(func() { w.old.State = "stopped" })
			volume, err = w.claim("a", time.Hour, false /* brief */)
			if err != nil || volume.ID() != w.volume.ID {
				t.Errorf("claim in the original zone: got %+v, %v; want volume %s\n%s",
					volume, err, w.volume.ID, w.said)
			}
		})
	}
}

func TestUsedCopyIsNeverIgnored(t *testing.T) {
	w := newWorld(t, false /* byID */)
	w.Terminate(w.old)
	if _, err := w.claim("b", time.Hour, false /* brief */); err != nil {
		t.Fatal(err)
	}

	used := w.Volumes()[2]
	w.Change(func() {
		used.State = "error"
		used.Holder = nil
	})
	if _, err := w.claim("a", time.Hour, false /* brief */); !amazon.Refused(err) {
		t.Errorf("claim of the outdated original: got %v, want a refusal", err)
	}
}

func TestRestoring(t *testing.T) {
	w := newWorld(t, false /* byID */)
	amazontest.Restrict(t, w.Cloud, w.selector.Permissions(scope, time.Hour))
	restore := func(zone string, of *awstest.Volume) error {
		c := &Claim{Client: amazontest.Connect(t, w.Cloud, w.Launch(zone, "10.0.0.12/24", "nfs")), Selector: w.selector}
		original := &Volume{types.Volume{VolumeId: &w.volume.ID}}
		snapshot := &types.Snapshot{SnapshotId: new(w.AddSnapshot(of, 0))}
		_, err := c.replace(t.Context(), original, snapshot, false /* complete */)
		return err
	}

	if err := restore("b", w.Volumes()[1]); !amazon.Denied(err) {
		t.Errorf("restoring the snapshot of an unrelated volume: got %v, want it denied", err)
	}

	// Two claims of the same volume make only one copy.
	err := errors.Join(restore("b", w.volume), restore("c", w.volume))
	if err != nil || len(w.Volumes()) != 3 {
		t.Errorf("two claims: got %d volumes, %v; want 3 and no error", len(w.Volumes()), err)
	}
}
