package limit

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
)

func TestSemaphores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := netip.MustParseAddr("192.0.2.1")
		second := netip.MustParseAddr("192.0.2.2")
		slots := NewSemaphores(1)

		if !slots.TryAcquire(first, 1) {
			t.Fatal("the first address got no slot, want one")
		}
		if slots.TryAcquire(first, 1) || slots.Available(first, 1) {
			t.Fatal("the first address has a second slot, want only one")
		}
		if !slots.Available(second, 1) || !slots.TryAcquire(second, 1) {
			t.Fatal("the second address got no slot, want one of its own")
		}
		slots.Release(second, 1)

		ctx, cancel := context.WithCancel(t.Context())
		canceled := make(chan bool, 1)
		served := make(chan bool, 1)
		go func() { canceled <- slots.Acquire(ctx, first, 1) }()
		go func() { served <- slots.Acquire(t.Context(), first, 1) }()
		cancel()
		synctest.Wait()
		if <-canceled || len(served) > 0 {
			t.Fatal("a waiter got a slot that is taken")
		}

		slots.Release(first, 1)
		if !<-served {
			t.Fatal("the waiter did not get the free slot")
		}

		slots.Release(first, 1)
		if len(slots.byAddr) != 0 {
			t.Errorf("%d idle addresses are remembered, want none", len(slots.byAddr))
		}
	})
}
