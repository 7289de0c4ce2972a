package nfsclient

import (
	"errors"
	"testing"
)

func TestEndlessListing(t *testing.T) {
	for _, tt := range []struct{ lead, cycle uint64 }{{0, 1}, {1, 1}, {0, 7}, {100, 33}} {
		pages := uint64(0)
		err := listAll(func(DirEntry) error { return nil }, func(cookie uint64) ([]DirEntry, bool, error) {
			pages++
			cookie++
			if cookie == tt.lead+tt.cycle {
				cookie = tt.lead
			}
			return []DirEntry{{Name: ".", Cookie: cookie}}, false, nil
		})
		if !errors.Is(err, ErrEndless) || pages > 3*(tt.lead+tt.cycle) {
			t.Errorf("%+v: got %v after %d pages, want ErrEndless within %d", tt, err, pages, 3*(tt.lead+tt.cycle))
		}
	}
}
