package reach

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"
)

func TestNetwork(t *testing.T) {
	network := NewNetwork()
	flaky := netip.MustParseAddr("192.0.2.1")
	steady := netip.MustParseAddr("192.0.2.2")
	network.Want(1, []netip.Addr{flaky, steady})
	network.Want(2, []netip.Addr{steady})
	ask := func(answer ...netip.Addr) {
		t.Helper()
		if all := network.NextProbes(); !slices.Equal(all, []netip.Addr{flaky, steady}) {
			t.Fatalf("the next probes go to %v, want %v and %v", all, flaky, steady)
		}
		for _, ip := range answer {
			network.RecordReply(ip)
		}
	}

	if s := network.State(flaky); s != Unknown {
		t.Errorf("before any probe: got state %d, want Unknown", s)
	}

	ask(flaky)
	want := []State{Reached, Doubtful, Doubtful, Lost, Lost}
	for i, w := range want {
		ask(steady)
		if s := network.State(flaky); s != w {
			t.Errorf("after %d questions without an answer: %d, want %d", i+1, s, w)
		}
		if s := network.State(steady); s != Reached {
			t.Errorf("an address that answers: got state %d, want Reached", s)
		}
	}

	for i, w := range []State{Doubtful, Doubtful, Reached} {
		ask(flaky, steady)
		if s := network.State(flaky); s != w {
			t.Errorf("after answer %d of an address that was lost: %d, want %d", i+1, s, w)
		}
	}

	network.Want(1, nil)
	if all := network.NextProbes(); !slices.Equal(all, []netip.Addr{steady}) || network.State(flaky) != Unknown {
		t.Errorf("probes go to %v, and the unwanted address has state %d; want only %v, and Unknown",
			all, network.State(flaky), steady)
	}
}

func TestView(t *testing.T) {
	for _, v := range []View{
		{Own: []ID{}, Reached: []ID{}},
		{Up: true, Answer: Silent, Own: []ID{7}, Reached: []ID{1 << 31, 5}},
		{Up: true, Answer: Answered, Own: []ID{7, 8}, Reached: []ID{}},
	} {
		got, ok := DecodeView(v.Encode())
		if !ok || got.Up != v.Up || got.Answer != v.Answer || !slices.Equal(got.Own, v.Own) ||
			!slices.Equal(got.Reached, v.Reached) {
			t.Errorf("decoded as %+v, %t; want %+v", got, ok, v)
		}
	}

	long := View{Own: make([]ID, 100), Reached: make([]ID, 100)}
	if b := long.Encode(); len(b) > 255 {
		t.Errorf("a long view has %d bytes, want at most the 255 of a report's field", len(b))
	}
}

func FuzzDecodeView(f *testing.F) {
	f.Add((&View{Up: true, Answer: Silent, Own: []ID{7}, Reached: []ID{9, 5}}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		v, ok := DecodeView(b)
		if !ok {
			return
		}

		if again, ok := DecodeView(v.Encode()); !ok || !reflect.DeepEqual(again, v) {
			t.Errorf("decoded as %+v, %t; want %+v", again, ok, v)
		}
	})
}

func TestDiscardedRoundsChangeNothing(t *testing.T) {
	network := NewNetwork()
	reached := netip.MustParseAddr("192.0.2.1")
	lost := netip.MustParseAddr("192.0.2.2")
	network.Want(1, []netip.Addr{reached, lost})
	for range missLost {
		network.NextProbes()
		network.RecordReply(reached)
	}

	for range 2 * missLost {
		network.NextProbes()
		network.DiscardRound()
	}
	if network.State(reached) != Reached || network.State(lost) != Lost {
		t.Errorf("got the states %d and %d, want Reached and Lost", network.State(reached), network.State(lost))
	}
}
