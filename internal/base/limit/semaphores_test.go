package limit

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
)

func TestSemaphores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
		s := NewSemaphores(1)
		if !s.TryAcquire(a) || s.TryAcquire(a) || s.Available(a) || !s.Available(b) || !s.TryAcquire(b) {
			t.Fatal("want one slot for each address")
		}
		s.Release(b)
		ctx, cancel := context.WithCancel(t.Context())
		canceled, served := make(chan bool, 1), make(chan bool, 1)
		go func() { canceled <- s.Acquire(ctx, a) }()
		go func() { served <- s.Acquire(t.Context(), a) }()
		cancel()
		synctest.Wait()
		if <-canceled || len(served) > 0 {
			t.Fatal("a waiter got a slot that is taken")
		}
		s.Release(a)
		if !<-served {
			t.Fatal("the waiter did not get the free slot")
		}
		if s.Release(a); len(s.byAddr) != 0 {
			t.Errorf("%d idle addresses are remembered", len(s.byAddr))
		}
	})
}
