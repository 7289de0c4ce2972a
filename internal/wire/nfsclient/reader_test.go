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

// A node that has read from a server must not stay on the list of that server's clients.
func TestReaderLeavesNoMount(t *testing.T) {
	server := newFakeServer(t)
	cfg := Config{Address: server.addr}
	cfg.setDefaults()
	client := &V3{
		transport: newTransport(server.ctx, cfg, server.addr),
		mountd:    newTransport(server.ctx, cfg, server.addr),
		slots:     make(chan struct{}, cfg.Slots),
	}
	defer client.close()
	defer client.mountd.close()

	reader := &reader3{V3: client}
	if _, err := reader.Top(server.ctx, "/srv"); err != nil {
		t.Fatal(err)
	}

	server.mu.Lock()
	defer server.mu.Unlock()
	if server.mounts != 0 {
		t.Errorf("the server lists %d mounts, want none", server.mounts)
	}
}
