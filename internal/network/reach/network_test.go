package reach

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"
)

func TestNetwork(t *testing.T) {
	n := NewNetwork()
	a := netip.MustParseAddr("192.0.2.1")
	b := netip.MustParseAddr("192.0.2.2")
	n.Want(1, []netip.Addr{a, b})
	n.Want(2, []netip.Addr{b})
	ask := func(answer ...netip.Addr) {
		t.Helper()
		if all := n.NextProbes(); !slices.Equal(all, []netip.Addr{a, b}) {
			t.Fatalf("asks %v", all)
		}
		for _, ip := range answer {
			n.RecordReply(ip)
		}
	}
	if s := n.State(a); s != Unknown {
		t.Errorf("before anything was asked: %d", s)
	}
	ask(a)
	want := []State{Reached, Doubtful, Doubtful, Lost, Lost}
	for i, w := range want {
		ask(b)
		if s := n.State(a); s != w {
			t.Errorf("after %d questions without an answer: %d, want %d", i+1, s, w)
		}
		if s := n.State(b); s != Reached {
			t.Errorf("one that answers: %d", s)
		}
	}
	for i, w := range []State{Doubtful, Doubtful, Reached} {
		ask(a, b)
		if s := n.State(a); s != w {
			t.Errorf("after answer %d of an address that was lost: %d, want %d", i+1, s, w)
		}
	}
	n.Want(1, nil)
	if all := n.NextProbes(); !slices.Equal(all, []netip.Addr{b}) || n.State(a) != Unknown {
		t.Errorf("still asks %v", all)
	}
}

func TestView(t *testing.T) {
	for _, v := range []View{
		{Own: []ID{}, Reached: []ID{}},
		{Up: true, Answer: Silent, Own: []ID{7}, Reached: []ID{1 << 31, 5}},
		{Up: true, Answer: Answered, Own: []ID{7, 8}, Reached: []ID{}},
	} {
		got, ok := DecodeView(v.Encode())
		if !ok || got.Up != v.Up || got.Answer != v.Answer || !slices.Equal(got.Own, v.Own) || !slices.Equal(got.Reached, v.Reached) {
			t.Errorf("%+v became %+v, %t", v, got, ok)
		}
	}
	long := View{Own: make([]ID, 100), Reached: make([]ID, 100)}
	if b := long.Encode(); len(b) > 255 {
		t.Errorf("%d bytes do not fit into a field of a report", len(b))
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
			t.Errorf("%+v became %+v, %t", v, again, ok)
		}
	})
}
