package cli

import (
	"testing"

	"holdfast/client/api"
)

func TestBelowReserve(t *testing.T) {
	for reserve, warns := range map[uint64]bool{0: false, 1 << 20: false, 1 << 30: true} {
		v := api.VolumeStatus{Name: "v", Space: api.SpaceStatus{FreeBytes: 200 << 20, ReserveBytes: reserve}}
		if text := belowReserve(&v); (text != "") != warns {
			t.Errorf("reserve %d: got %q, want a warning: %t", reserve, text, warns)
		}
	}
}
