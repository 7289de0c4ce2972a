//go:build faults

package lab

import (
	"testing"
	"time"
)

// TestFiveNodes loses two of five nodes under client load, once with the leader first and once with
// the leader last.
func TestFiveNodes(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	cluster, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(5), Copies: 5}, 1)
	loads := startLoads(t, cluster, guests, "4.2")

	for _, how := range []Loss{LossKill, LossLink} {
		for _, leaderFirst := range []bool{true, false} {
			leader := runFreely(t, cluster, loads)
			lost := []*Node{leader, other(t, cluster, leader)}
			if !leaderFirst {
				lost[0], lost[1] = lost[1], lost[0]
			}

			var heals []func() error
			var gaps []time.Duration
			for _, n := range lost {
				start := time.Now()
				heal, err := cluster.Lose(t.Context(), n, how)
				if err != nil {
					t.Fatal(err)
				}
				heals = append(heals, heal)
				gaps = append(gaps, awaitProgress(t, loads, start, string(how)+" of node "+n.Name))
			}

			for _, heal := range heals {
				if err := heal(); err != nil {
					t.Fatal(err)
				}
			}
			healed := time.Now()
			awaitHealthy(t, cluster)
			t.Logf("%s of two, leader first %v: longest gaps %v; in sync %v after they were back",
				how, leaderFirst, gaps, round(time.Since(healed)))
		}
	}

	stopLoads(t, cluster, guests, loads, "4.2")
	checkEqual(t, cluster)
}
