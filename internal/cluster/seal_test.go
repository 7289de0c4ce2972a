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

	var result Result
	if err := json.Unmarshal(reply, &result); err != nil {
		b.t.Fatal(err)
	}
	return result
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
	first := Node{Number: 1, MaxVersion: clusterversion.Newest}
	created := b.enter(entry(sealer, 5, Command{Init: &Init{ID: "cid", Node: first, SealedBy: sealer.Public()}}))
	if created.Error != "" {
		t.Fatalf("the first entry: got the refusal %q, want success", created.Error)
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
		{
			"another seal",
			entry(thief, 6, Command{Init: &Init{ID: "cid", Node: first, SealedBy: thief.Public()}}),
			CodeDenied,
			false,
		},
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
		result := b.enter(step.entry)
		if result.Code != step.code {
			t.Errorf("%s: %q (%s), want %q", step.name, result.Code, result.Error, step.code)
		}
		if (b.m.State().Maintenance != nil) != step.on {
			t.Errorf("%s: maintenance is %v, want %v", step.name, !step.on, step.on)
		}
	}
}

// FuzzUnseal feeds in entries without a valid seal.
func FuzzUnseal(f *testing.F) {
	f.Add([]byte{sealMark})
	f.Add(NewSealer(make([]byte, 32)).Seal([]byte("{}")))
	f.Fuzz(func(t *testing.T, entry []byte) {
		if command, seal := Unseal(entry); len(command)+len(seal) > len(entry) {
			t.Errorf("got a command of %d bytes and a seal of %d, want at most %d in all",
				len(command), len(seal), len(entry))
		}
	})
}
