package cluster

import (
	"bytes"
	"encoding/json"
	"testing"

	"holdfast/internal/base/clusterversion"
)

// enter applies a raw log entry.
func (b *bench) enter(entry []byte) Result {
	b.t.Helper()
	b.index++
	reply, err := b.m.Apply(b.index, entry)
	if err != nil {
		b.t.Fatal(err)
	}
	var r Result
	if err := json.Unmarshal(reply, &r); err != nil {
		b.t.Fatal(err)
	}
	return r
}

// TestSealedCommands appends entries that any leader of the cluster's Raft group could forge. Only
// commands sealed by a data node may take effect, and only once.
func TestSealedCommands(t *testing.T) {
	b := emptyBench(t)
	sealer := NewSealer(bytes.Repeat([]byte{1}, 32))
	thief := NewSealer(bytes.Repeat([]byte{2}, 32))
	entry := func(s *Sealer, count uint64, cmd Command) []byte {
		t.Helper()
		cmd.Time = b.now
		cmd.Count = count
		text, err := cmd.Encode()
		if err != nil {
			t.Fatal(err)
		}
		if s == nil {
			return text
		}
		return s.Seal(text)
	}
	on := Command{SetMaintenance: &SetMaintenance{On: true}}
	off := Command{SetMaintenance: &SetMaintenance{}}
	if r := b.enter(entry(sealer, 5, Command{Init: &Init{ID: "cid", Node: Node{Number: 1, MaxVersion: clusterversion.Newest}, SealedBy: sealer.Public()}})); r.Error != "" {
		t.Fatal(r.Error)
	}
	begin := entry(sealer, 7, on)
	end := entry(sealer, 8, off)
	changed := bytes.Replace(entry(sealer, 9, on), []byte(`"on":true`), []byte(`"on":true `), 1)
	remove := entry(sealer, 9, Command{RemoveVolume: &RemoveVolume{Name: "later"}})
	for _, step := range []struct {
		name  string
		entry []byte
		code  Code
		on    bool // whether maintenance mode is on afterward
	}{
		{"not sealed", entry(nil, 6, on), CodeDenied, false},
		{"sealed by another", entry(thief, 6, on), CodeDenied, false},
		{"another seal", entry(thief, 6, Command{Init: &Init{ID: "cid", Node: Node{Number: 1, MaxVersion: clusterversion.Newest}, SealedBy: thief.Public()}}), CodeDenied, false},
		{"from before the seal", entry(sealer, 5, on), CodeDenied, false},
		{"sealed", begin, "", true},
		{"sealed, too", end, "", false},
		{"the first again", begin, CodeDenied, false},
		{"changed", changed, CodeDenied, false},
		{"refused", remove, CodeNotFound, false},
		{"refused, again", remove, CodeDenied, false},
		{"cut off", end[:40], CodeDenied, false},
		{"nonsense", []byte("nonsense"), CodeDenied, false},
	} {
		if r := b.enter(step.entry); r.Code != step.code {
			t.Errorf("%s: %q (%s), want %q", step.name, r.Code, r.Error, step.code)
		}
		if (b.m.State().Maintenance != nil) != step.on {
			t.Errorf("%s: maintenance is %v", step.name, !step.on)
		}
	}
}

// FuzzUnseal feeds in entries without a valid seal.
func FuzzUnseal(f *testing.F) {
	f.Add([]byte{sealMark})
	f.Add(NewSealer(make([]byte, 32)).Seal([]byte("{}")))
	f.Fuzz(func(t *testing.T, entry []byte) {
		if command, seal := Unseal(entry); len(command)+len(seal) > len(entry) {
			t.Error("there is more than there was")
		}
	})
}
