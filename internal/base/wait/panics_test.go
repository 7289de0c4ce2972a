package wait

import (
	"context"
	"sync"
	"testing"
)

func TestPanicOfNestedGoroutine(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var got any
	ctx = WithPanicHandler(ctx, func(p any) {
		got = p
		cancel()
	})

	var outer sync.WaitGroup
	Go(ctx, &outer, func() {
		var inner sync.WaitGroup
		defer inner.Wait()
		Go(ctx, &inner, func() { panic("injected") })
		<-ctx.Done()
	})
	outer.Wait()

	if got != "injected" {
		t.Errorf("the handler got %v, want \"injected\"", got)
	}
}
