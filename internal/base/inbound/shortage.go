package inbound

import (
	"sync/atomic"
	"time"
)

// shortageTTL is how long Shortage keeps reporting a refused connection. Clients retry within that
// time, so the report persists as long as any client is being refused.
const shortageTTL = 30 * time.Second

type shortage struct {
	at  time.Time
	why string
}

// lastShortage is global because descriptors are a process-wide resource.
var lastShortage atomic.Pointer[shortage]

func recordShortage(port string, err error) {
	lastShortage.Store(&shortage{at: time.Now(), why: "a connection for " + port + " was refused: " + err.Error()})
}

// Shortage returns the reason why this process recently refused a connection for lack of resources,
// or "" if it refused none.
func Shortage() string {
	if s := lastShortage.Load(); s != nil && time.Since(s.at) < shortageTTL {
		return s.why
	}
	return ""
}
