package monitor

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestOwnerSearchesDoNotPileUp asks for the status while a slow search is running, and afterward.
func TestOwnerSearchesDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c ownerCache
		searches := 0
		expect := func(want string) {
			search := func() string {
				time.Sleep(time.Minute)
				searches++
				return fmt.Sprint(searches)
			}
			if got := c.get("unknown", search); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}

		go expect("1")
		time.Sleep(time.Minute - time.Second)
		expect("unknown")

		time.Sleep(ownerMaxAge)
		expect("1")

		time.Sleep(time.Second)
		expect("2")
	})
}
