package nlm

import (
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// TestNotifyVerifier sends genuine and forged restart notifications for a client that acquired its
// locks in state 3.
func TestNotifyVerifier(t *testing.T) {
	for _, tc := range []struct {
		name   string
		says   int32 // the state that the client's status monitor reports; 0 if it has no monitor
		notice int32
		accept int
	}{
		{"the client has not restarted", 3, 5, 0},
		{"it has", 5, 5, 1},
		{"it has once more", 7, 5, 1},
		{"it has no status monitor yet", 0, 5, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer(t)
				client := s.newLockd()
				client.state.Store(tc.says)
				wantStat(t, "lock", s.locks("ws1", 1, false /* block */), nlm.NLM4_GRANTED)

				verifier := NewNotifyVerifier(s.m, CallerConfig{
					Volume:     s.v,
					MapperPort: client.port,
					Log:        slog.New(slog.DiscardHandler),
					From:       func() []netip.Addr { return nil },
				})
				accepted := 0
				notice := encode(t, &nlm.Nlm4Notify{Name: "ws1", State: tc.notice})
				for range 2 { // the client is not queried again immediately
					req := &volume.Request{Client: s.client, Call: rpc.Call{Proc: procNotify, Args: notice}}
					verifier.Check(s.ctx, req, func() { accepted++ })
					client.state.Store(tc.notice)
				}

				if accepted != tc.accept {
					t.Errorf("the notice was accepted %d times, want %d", accepted, tc.accept)
				}
			})
		})
	}
}
