package nfs4

import (
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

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
					err := s.f.notifyLock(t.Context(), &locks.Waiter{Client: locks.ClientID(c.id), Handle: "fh", Owner: "o"})
					if err != nil || len(conn.calls) != 1 || conn.compounds > 20 {
						t.Fatalf("leader %d, callback %d: executed %d times, after %d compounds: %v", leader, call, len(conn.calls), conn.compounds, err)
					}
					<-conn.calls
					for _, command := range s.f.Expired(0) {
						s.apply(commandEntry(command))
					}
				}
				s.open()
				s.f = NewLeader(s.p, s.v, 0)
				s.through(conn, &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: nfsv4.BindConnToSession4args{BctsaSessid: c.session, BctsaDir: 3}})
			}
		})
	}
}
