package serving

import (
	"testing"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/wire/predecessor"
	"holdfast/test/nodetest"
)

// TestLengthOfGrace checks that clients get the whole grace period, however late they are let in,
// and from each leader.
func TestLengthOfGrace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const grace = 4 * time.Second
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		copying := dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: predecessor.Server{Name: "old"}}}
		_, err := peerapi.OpExec.CallNamed(c.Context(), c.Leader().API().Conn, "v", copying.Encode())
		c.Must(err)

		stopped := predecessor.State{Stopped: 1, GraceSeconds: uint32(grace / time.Second)}
		_, err = c.Leader().API().SetPredecessor(c.Context(), "v", stopped)
		c.Must(err)

		after := func(d time.Duration, want predecessor.Stage) {
			t.Helper()
			time.Sleep(d)
			if s, err := c.Leader().API().Predecessor(c.Context(), "v"); err != nil || s.Stage != want {
				t.Fatalf("the predecessor is %+v, %v, want the stage %s", s, err, want)
			}
		}

		after(2*grace, predecessor.Grace)
		if _, err := c.Leader().API().Retire(c.Context(), "v"); err == nil {
			t.Error("the handles were retired in the grace period")
		}

		c.Mount("3", "/data")
		after(grace*3/4, predecessor.Grace)

		c.Kill(c.Leader())
		c.Mount("4.1", "/data")
		after(grace*3/4, predecessor.Grace)
		after(grace/2, predecessor.Switched)
	})
}
