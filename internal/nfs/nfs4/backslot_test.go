package nfs4

import (
	"testing"

	"holdfast/internal/nfs/locks"
)

// A session may live for months, under many leaders. Each leader reaches the client quickly,
// however many callbacks there have been, and never mistakes a cached reply for the reply to its
// own callback.
func TestCallbacksOfManyLeaders(t *testing.T) {
	for name, caches := range map[string]bool{"a client that keeps replies": true, "one that does not": false} {
		t.Run(name, func(t *testing.T) {
			s := newLeaderServer(t)
			conn := newFakeConn(t)
			conn.caches = caches
			c := s.session(conn, "a")

			for leader := range 40 {
				for call := range 100 {
					conn.compounds = 0
					waiter := &locks.Waiter{Client: locks.ClientID(c.id), Handle: "fh", Owner: "o"}
					err := s.leader.notifyLock(t.Context(), waiter)
					if err != nil || len(conn.calls) != 1 || conn.compounds > 20 {
						t.Fatalf(
							"leader %d, callback %d: executed %d times in %d compounds (%v), want once in at most 20",
							leader, call, len(conn.calls), conn.compounds, err)
					}

					<-conn.calls
					for _, command := range s.leader.DueCommands(0) {
						s.apply(commandEntry(command))
					}
				}

				s.open()
				s.leader = NewLeader(s.program, s.volume, 0)
				s.bind(conn, c)
			}
		})
	}
}
