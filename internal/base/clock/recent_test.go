package clock

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRecent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Recent[int]
		var got []int
		calls := 0
		countCall := func() int {
			calls++
			return calls
		}
		half := func() { time.Sleep(recentTTL / 2) }

		for _, before := range []func(){half, half, half, r.Forget} {
			before()
			got = append(got, r.Get(countCall))
		}
		if want := []int{1, 1, 2, 3}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
