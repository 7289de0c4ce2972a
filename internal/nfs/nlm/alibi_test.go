package nlm

import (
	"log/slog"
	"net/netip"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// TestAlibis has notices of a restart come in a client's name, of which some are forged: the client
// took its locks in state 3.
func TestAlibis(t *testing.T) {
	for _, c := range []struct {
		name     string
		says     int32 // the client's own status monitor; 0: there is none
		notice   int32
		believed int
	}{
		{"the client has not restarted", 3, 5, 0},
		{"it has", 5, 5, 1},
		{"it has once more", 7, 5, 1},
		{"it has no status monitor yet", 0, 5, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, client := newServer(t), newLockd(t)
			client.state.Store(c.says)
			wantStat(t, "lock", s.locks("ws1", 1, false), nlm.NLM4_GRANTED)
			a := NewAlibis(s.m, CallerConfig{Volume: s.v, MapperPort: client.port, Log: slog.New(slog.DiscardHandler), From: func() []netip.Addr { return nil }})
			believed := 0
			notice := encode(t, &nlm.Nlm4Notify{Name: "ws1", State: c.notice})
			for range 2 { // the client is not asked again at once
				a.Check(t.Context(), &volume.Request{Client: s.client, Call: rpc.Call{Proc: procNotify, Args: notice}}, func() { believed++ })
				client.state.Store(c.notice)
			}
			if believed != c.believed {
				t.Errorf("believed: %d times", believed)
			}
		})
	}
}
