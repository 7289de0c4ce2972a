package alerts

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"holdfast/internal/base/resources"
	"holdfast/test/nodetest"
)

// TestTooLittleMemory checks that nodes say so, and still serve. Each client moves more data than
// its share of any pool, so it would hang if memory were not given back.
func TestTooLittleMemory(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		limit := func(member *nodetest.Node) {
			member.Resources.Set(func(sample *resources.Sample) { sample.Memory.Max = 100 << 20 })
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Prepare: limit})
		c.AwaitLogged(c.Leader(), "too little memory")

		content := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
		for _, version := range []string{"3", "4.1"} {
			client := c.Mount(version, "/data")
			var writers sync.WaitGroup
			for i := range 8 {
				writers.Go(func() {
					if err := c.Write(client, fmt.Sprint(version, i), content); err != nil {
						t.Error(err)
					}
				})
			}
			writers.Wait()

			for i := range 8 {
				c.MustRead(client, fmt.Sprint(version, i), content)
			}
		}
		c.ExpectEqualReplicas()
	})
}
