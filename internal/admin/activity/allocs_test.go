//go:build !race

package activity

import "testing"

func TestCountDoesNotAllocate(t *testing.T) {
	meter := NewRecorder(discard).Open(1, "main", fakeNames{})
	i := 0
	count := func() {
		i++
		meter.Count(&Request{Client: address(i), Export: 1, File: uint64(i)})
	}

	if n := testing.AllocsPerRun(10_000, count); n != 0 {
		t.Errorf("got %v allocations for each request, want 0", n)
	}
}
