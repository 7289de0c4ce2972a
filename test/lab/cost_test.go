package lab

import (
	"fmt"
	"slices"
	"time"

	"holdfast/internal/loadgen"
)

// cost is what nodes have used for one operation, or in one second.
type cost struct {
	cpu      time.Duration
	switches float64
	calls    float64 // system calls that read or write
	written  float64 // bytes, to files and sockets
}

func costOf(u loadgen.Usage, n float64) cost {
	return cost{time.Duration(u.CPUSeconds / n * 1e9), float64(u.Switches) / n, float64(u.Calls) / n, float64(u.Written) / n}
}

func (c cost) String() string {
	return fmt.Sprintf("%v of CPU, %.1f switches of threads, %.1f reads and writes, %.0f bytes written", c.cpu.Round(time.Microsecond), c.switches, c.calls, c.written)
}

func pidsOf(c *Cluster) (pids loadgen.Processes) {
	for _, n := range c.Nodes {
		pids = append(pids, n.Process.Pid())
	}
	return pids
}

// idleCost is what a second costs a node on average. It is the quietest of some spans of time, as
// the first have what follows a start in them.
func idleCost(c *Cluster) cost {
	var spans []cost
	for range 4 {
		start, before := time.Now(), pidsOf(c).Usage()
		time.Sleep(2 * time.Second)
		spans = append(spans, costOf(pidsOf(c).Usage().Since(before), time.Since(start).Seconds()*float64(len(c.Nodes))))
	}
	return slices.MinFunc(spans, func(a, b cost) int { return int(a.switches - b.switches) })
}
