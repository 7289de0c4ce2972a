package capacity

import "testing"

func TestLeastCopy(t *testing.T) {
	// The volumes resemble those of the size benchmark. onDisk is what a copy really takes.
	for _, tt := range []struct {
		name                          string
		used, files, metadata, onDisk uint64
	}{
		{name: "tiny files", used: 24.7e9, files: 20.2e6, metadata: 4.3e9, onDisk: 6.3e9},
		{name: "ordinary files", used: 4.3e9, files: 202e3, metadata: 66e6, onDisk: 4.1e9},
	} {
		got := LeastCopy(tt.used, tt.files, tt.metadata, tt.metadata)
		if got > tt.onDisk || got < tt.onDisk/2 {
			t.Errorf("%s: got %d, want between half of %d and all of it", tt.name, got, tt.onDisk)
		}
	}
}
