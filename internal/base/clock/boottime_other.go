//go:build !linux

package clock

import "time"

// sinceBoot need not count suspensions here, because only nodes hold leases, and they run on Linux.
func sinceBoot() int64 { return int64(time.Since(started)) }
