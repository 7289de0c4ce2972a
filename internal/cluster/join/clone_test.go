package join

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/network/identity"
)

// TestOriginal starts the data directory of a node at 10.0.0.11 on various machines.
func TestOriginal(t *testing.T) {
	const old, other, card, otherCard = "10.0.0.11:7420", "10.0.0.12:7420", "02:00:00:00:00:01", "02:00:00:00:00:02"
	const running, elsewhere = "is already running at " + old, "has neither that node's address"
	for _, tt := range []struct {
		name          string
		peer          string // in the identity
		address, card string // of the machine
		originalRuns  bool
		alone         bool
		want          string
	}{
		{"restart", old, old, card, false, false, ""},
		{"new mainboard", old, old, otherCard, false, false, ""},
		{"address not configured yet", old, "", card, false, false, ""},
		{"address changed", other, other, card, false, false, ""},
		{"disk moved and address changed", other, other, otherCard, false, false, ""},
		{"disk of the only node moved", old, other, otherCard, false, true, ""},
		{"clone", old, other, otherCard, true, false, running},
		{"clone of the only node", old, other, otherCard, true, true, running},
		{"clone with the same hardware address", old, other, card, true, false, running},
		{"clone with a changed address", other, other, otherCard, true, false, running},
		{"clone of a stopped node", old, other, otherCard, false, false, elsewhere},
	} {
		t.Run(tt.name, func(t *testing.T) {
			data := t.TempDir()
			if err := os.Mkdir(Dir(data), 0o700); err != nil {
				t.Fatal(err)
			}

			start := func(peer, address, card string, originalRuns bool) error {
				return checkOriginal(data, &identity.Identity{Name: "a", PeerAddress: peer}, tt.alone, host{
					hardwareOf:  func(peer string) (string, bool) { return card, peer == address },
					hasHardware: func(hardware string) bool { return hardware == card },
					runsAt:      func(peer string) bool { return originalRuns && peer == old },
				})
			}
			if err := start(old, old, card, false); err != nil {
				t.Fatal(err)
			}

			for range 2 { // systemd starts a refused node again
				err := start(tt.peer, tt.address, tt.card, tt.originalRuns)
				if (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
					t.Errorf("error %v, want %q", err, tt.want)
				}
			}
			if tt.want != "" {
				return
			}

			// A machine that was accepted with its address may later boot without it.
			if err := start(tt.peer, "", tt.card, false); err != nil {
				t.Errorf("without its address: %v", err)
			}
		})
	}
}

// TestDamagedHome checks that a node starts although the record of its machine is damaged.
func TestDamagedHome(t *testing.T) {
	data, _, _ := initial(t)
	if err := os.WriteFile(filepath.Join(Dir(data), homeFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}

	id, err := identity.Load(identity.Dir(data))
	if err != nil {
		t.Fatal(err)
	}
	if err := CheckOriginal(t.Context(), data, id, nil, false); err != nil {
		t.Error(err)
	}
}
