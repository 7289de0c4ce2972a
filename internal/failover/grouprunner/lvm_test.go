package grouprunner

import "testing"

func TestInVolumeGroup(t *testing.T) {
	for _, tt := range []struct {
		device, group string
		want          bool
	}{
		{"data-nfs", "data", true},
		{"data--2-nfs--old", "data-2", true},
		{"data--2-nfs", "data", false},
		{"data2-nfs", "data", false},
	} {
		if got := inVolumeGroup(tt.device, tt.group); got != tt.want {
			t.Errorf("inVolumeGroup(%q, %q): got %v, want %v", tt.device, tt.group, got, tt.want)
		}
	}
}
