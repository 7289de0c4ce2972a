package cluster

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestDisks(t *testing.T) {
	b := newBench(t)
	second := b.join("b", RoleData)
	third := b.join("c", RoleData)

	report := func(node uint64, disks ...string) {
		disks = append([]string{}, disks...)
		b.must(Command{ReportNode: &ReportNode{Number: node, Disks: &disks}})
		b.settle()
	}
	members := func(want ...uint64) {
		t.Helper()
		if got := b.m.State().Volume("v").Members; !slices.Equal(got, want) {
			t.Errorf("members %v, want %v", got, want)
		}
	}

	v := spec("v", "10.0.0.50/24")
	v.Disk = "fast"
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: v}})
	report(second, "fast")
	b.must(Command{AddVolume: &AddVolume{Spec: v}})
	members(second)

	moved, pinned := v, v
	moved.Disk = "missing"
	b.refused(CodeConflict, Command{SetVolume: &SetVolume{Spec: moved}})
	pinned.Copies = 1
	pinned.Nodes = []string{"c"}
	b.refused(CodeConflict, Command{SetVolume: &SetVolume{Spec: pinned}})

	report(third, "fast")
	members(second, third)
	report(second) // a disk that is missing may come back
	members(second, third)
}

func TestOneAutomaticRebuildAWeek(t *testing.T) {
	b := newBench(t)
	bad := b.join("b", RoleData)
	b.join("c", RoleData)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}})

	automatic := RebuildCopy{Volume: "v", Node: "b", Automatic: true}
	b.must(Command{RebuildCopy: &automatic})
	b.settle()
	b.must(Command{CopyDropped: &CopyDropped{Volume: 1, Node: bad}})
	b.settle()

	b.refused(CodeConflict, Command{RebuildCopy: &automatic})
	b.must(Command{RebuildCopy: &RebuildCopy{Volume: "v", Node: "b"}})

	v := b.m.State().Volume("v")
	if at := v.RecentRebuild(bad, v.Rebuilt[bad].Add(7*24*time.Hour)); !at.IsZero() {
		t.Errorf("the rebuild of %v still counts after a week", at)
	}
}

func TestEncryptedPlacement(t *testing.T) {
	b := newBench(t)
	second := b.join("b", RoleData)
	third := b.join("c", RoleData)

	report := func(node uint64, data, fast string) {
		encrypted := map[string]string{"": data, "fast": fast}
		maps.DeleteFunc(encrypted, func(_, is string) bool { return is == "unknown" })
		b.must(Command{ReportNode: &ReportNode{Number: node, Disks: &[]string{"fast"}, Encrypted: encrypted}})
		b.settle()
	}
	check := func(setting, why string, want ...uint64) {
		t.Helper()
		s := b.m.State()
		if got := s.Volume("v").Members; !slices.Equal(got, want) {
			t.Errorf("members %v, want %v", got, want)
		}
		unmet := firstUnmetSetting(s, s.Volume("v"))
		if unmet.Setting != setting || !strings.Contains(unmet.Why, why) {
			t.Errorf("unmet: %+v, want %q because %q", unmet, setting, why)
		}
	}

	v := spec("v", "10.0.0.50/24")
	v.Disk = "fast"
	v.Encryption = "required"
	v.Copies = 2
	report(1, "unknown", "unknown")
	report(second, "no", "yes")
	report(third, "yes", "unknown")
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: v}})

	report(second, "declared", "yes")
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: v, Restored: "r", On: third, Handle: 9}})
	b.must(Command{AddVolume: &AddVolume{Spec: v}})
	check("the number of encrypted copies", "disk fast of node c is not known to be encrypted", second)

	pinned := v
	pinned.Nodes = []string{"b", "c"}
	b.refused(CodeConflict, Command{SetVolume: &SetVolume{Spec: pinned}})

	report(third, "yes", "yes")
	check("", "", second, third)

	report(second, "no", "yes")
	check("encryption", "the data directory of node b is not encrypted", second, third)

	for _, bad := range []map[string]string{{"": "\x1b"}, {"other": "yes"}} {
		b.refused(CodeInvalid, Command{ReportNode: &ReportNode{Number: second, Disks: &[]string{}, Encrypted: bad}})
	}
}
