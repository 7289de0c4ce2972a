package paircontrol

import (
	"testing"
	"testing/synctest"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/pair"
)

// A node ignores the vouchers and the leave notice of a partner that describes the devices
// differently. Any change to the text would therefore stop a pair in the middle of an upgrade.
func TestDescriptionOfDevicesIsFrozen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		devices := [2]config.Fence{
			{Agent: "fence_test", With: []string{"plug=a", "password=first"}},
			{Agent: "fence_test", With: []string{"hostname=bmc-b"}},
		}
		w := start(t, devices, nil)

		const release10 = "1 fence_test plug=a password=first 2 fence_test hostname=bmc-b\n"
		got := w.Answer(pair.Question{}).Devices
		if got != release10 {
			t.Errorf("the devices are described as %q, want %q", got, release10)
		}
	})
}
