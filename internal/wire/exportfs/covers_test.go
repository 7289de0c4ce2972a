package exportfs

import (
	"strings"
	"testing"
)

func TestCovers(t *testing.T) {
	for _, tt := range []struct {
		next, old string
		want      bool
	}{
		{"rw", "ro", true},
		{"ro", "rw", false},
		{"rw", "rw", true},
		{"rw,no_root_squash", "rw", true},
		{"rw", "rw,no_root_squash", false},
		{"rw", "ro,all_squash", true},
		{"rw,all_squash", "rw", false},
		{"rw,sec=none", "rw", false},
		{"rw", "rw,insecure", false},
		{"rw,insecure", "rw", true},
		{"rw,anonuid=5", "rw", false},
		{"rw,no_root_squash,anonuid=5", "rw", true},
		{"ro,no_root_squash", "rw", false},
		{"rw,no_manage_gids", "rw", false},
	} {
		next, err := ParseOptions(strings.Split(tt.next, ","))
		if err != nil {
			t.Fatal(err)
		}
		old, err := ParseOptions(strings.Split(tt.old, ","))
		if err != nil {
			t.Fatal(err)
		}

		if got := next.Covers(old); got != tt.want {
			t.Errorf("%s covers %s: got %t, want %t", tt.next, tt.old, got, tt.want)
		}
	}
}

func TestMatchCovers(t *testing.T) {
	for _, tt := range []struct {
		m, other string
		want     bool
	}{
		{"*", "10.0.0.0/8", true},
		{"10.0.0.0/8", "*", false},
		{"10.0.0.0/8", "10.1.0.0/16", true},
		{"10.1.0.0/16", "10.0.0.0/8", false},
		{"10.0.0.0/8", "10.1.2.3", true},
		{"10.0.0.0/8", "desk", false},
		{"desk", "desk", true},
		{"10.1.2.3", "10.0.0.0/8", false},
		{"*.example.com", "desk.example.com", true},
		{"*.example.com", "desk.example.org", false},
		{"*.example.com", "10.1.2.3", false},
	} {
		m, err := ParseMatch(tt.m)
		other, otherErr := ParseMatch(tt.other)
		if err != nil || otherErr != nil {
			t.Errorf("parsing %s and %s: got %v and %v, want no errors", tt.m, tt.other, err, otherErr)
			continue
		}

		if got := m.Covers(other); got != tt.want {
			t.Errorf("%s covers %s: got %t, want %t", tt.m, tt.other, got, tt.want)
		}
	}
}
