package inbound

import (
	"sync/atomic"
	"time"
)

// shortageLasts is how long a refused connection is reported. Clients retry within that time, so
// the report stands for as long as one is kept out.
const shortageLasts = 30 * time.Second

type shortage struct {
	at  time.Time
	why string
}

// lastShortage belongs to the process, as the descriptors do.
var lastShortage atomic.Pointer[shortage]

func noteShortage(port string, err error) {
	lastShortage.Store(&shortage{time.Now(), "a connection for " + port + " was refused: " + err.Error()})
}

// Shortage says why this process has recently refused a connection for lack of resources; "" if it
// has not.
func Shortage() string {
	if s := lastShortage.Load(); s != nil && time.Since(s.at) < shortageLasts {
		return s.why
	}
	return ""
}
