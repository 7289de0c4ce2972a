package backups

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// TestScheduleUnderWrongClock sets the cluster's time zone, and then has a node lead that has
// started with a wrong clock.
func TestScheduleUnderWrongClock(t *testing.T) {
	const zone = "Pacific/Chatham"
	for name, skew := range map[string]time.Duration{"ahead": 20 * 24 * time.Hour, "behind": -20 * 24 * time.Hour} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			right := c.Leader()
			wrong := c.Other(right)

			current, err := right.API().Config(c.Context())
			c.Must(err)
			request := api.ApplyRequest{Base: current.Revision, Spec: current.Spec}
			request.Spec.TimeZone = "Chatham"
			if _, err := right.API().Apply(c.Context(), request); err == nil || !strings.Contains(err.Error(), zone) {
				t.Errorf("an incomplete name: got %v, want a suggestion", err)
			}
			request.Spec.TimeZone = zone
			_, err = right.API().Apply(c.Context(), request)
			c.Must(err)

			c.MustStop(wrong)
			wrong.Machine.SetSkew(skew)
			c.Start(wrong)
			c.AwaitInSync(3)
			c.Transfer(wrong)
			c.ChangeVolume(func(spec *config.VolumeSpec) {
				spec.Exports[0].Snapshots = config.SnapshotSchedule{Frequent: 4, Daily: 7}
			})

			now := time.Now().In(calendar.Zone(zone))
			want := []string{
				now.Truncate(15 * time.Minute).Format("frequent.2006-01-02_1504"), now.Format("daily.2006-01-02_0000"),
			}
			nodetest.Await(t, func() bool { return len(c.SnapshotNames()) >= len(want) },
				func() string { return "the schedule has taken no snapshots" })
			if got := c.SnapshotNames(); !slices.Equal(got, want) {
				t.Errorf("got the snapshots %v, want %v", got, want)
			}
		})
	}
}
