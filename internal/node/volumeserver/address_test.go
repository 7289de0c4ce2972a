package volumeserver

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// routedAddress is the holder of a kind that Holdfast does not know. It records its calls.
type routedAddress struct {
	address.Holder
	calls []string
}

func (r *routedAddress) record(call string) error {
	r.calls = append(r.calls, call)
	return nil
}

func (r *routedAddress) Acquire(context.Context) error { return r.record("acquire") }
func (r *routedAddress) Release() error                { return r.record("release") }
func (r *routedAddress) Close() error                  { return r.record("close") }

func init() {
	address.Register(address.Kind{Name: "routed", New: func(address.Config) (address.Holder, error) { return new(routedAddress), nil }})
}

// TestRegisteredKind checks that registering a kind is enough for a configuration to name it and
// for a leader to hold its address.
func TestRegisteredKind(t *testing.T) {
	spec := config.NewVolume("v")
	spec.Address.Kind, spec.Address.IP = "routed", config.Prefix(netip.MustParsePrefix("10.0.0.9/24"))
	if err := cluster.CheckVolume(&spec); err != nil {
		t.Fatal(err)
	}
	l := &listeners{instance: &instance{host: nodesOnly(), log: slog.New(slog.DiscardHandler)}}
	l.prepare(&spec)
	if len(l.floating) != 1 {
		t.Fatalf("%d addresses move, want 1", len(l.floating))
	}
	bound := make(chan struct{})
	close(bound)
	l.floating[0].open(t.Context(), bound)
	l.release()
	if err := l.close(); err != nil {
		t.Fatal(err)
	}
	if got, want := l.floating[0].holder.(*routedAddress).calls, []string{"release", "acquire", "release", "close"}; !slices.Equal(got, want) {
		t.Errorf("calls are %v, want %v", got, want)
	}
}
