package limit

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
)

func TestSemaphores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := netip.MustParseAddr("192.0.2.1")
		b := netip.MustParseAddr("192.0.2.2")
		s := NewSemaphores(1)
		if !s.TryAcquire(a, 1) || s.TryAcquire(a, 1) || s.Available(a, 1) || !s.Available(b, 1) || !s.TryAcquire(b, 1) {
			t.Fatal("want one slot for each address")
		}
		s.Release(b, 1)
		ctx, cancel := context.WithCancel(t.Context())
		canceled := make(chan bool, 1)
		served := make(chan bool, 1)
		go func() { canceled <- s.Acquire(ctx, a, 1) }()
		go func() { served <- s.Acquire(t.Context(), a, 1) }()
		cancel()
		synctest.Wait()
		if <-canceled || len(served) > 0 {
			t.Fatal("a waiter got a slot that is taken")
		}
		s.Release(a, 1)
		if !<-served {
			t.Fatal("the waiter did not get the free slot")
		}
		s.Release(a, 1)
		if len(s.byAddr) != 0 {
			t.Errorf("%d idle addresses are remembered", len(s.byAddr))
		}
	})
}
