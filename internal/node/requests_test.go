package node

import (
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
)

// BenchmarkRequests sends requests to a single node, one at a time. The allocations include both
// client and server.
func BenchmarkRequests(b *testing.B) {
	c := newCluster(b, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	ctx, cl := b.Context(), c.mount("3", "/data")
	f, err := cl.Open(ctx, cl.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		b.Fatal(err)
	}
	content := make([]byte, 4<<10)
	if err := f.Write(ctx, content, 0, nfsclient.FileSync); err != nil {
		b.Fatal(err)
	}
	for _, r := range []struct {
		name string
		send func() error
	}{
		{"GETATTR", func() error { _, err := cl.GetAttr(ctx, cl.Root()); return err }},
		{"READ", func() error { _, _, err := f.Read(ctx, content, 0); return err }},
		{"WRITE", func() error { return f.Write(ctx, content, 0, nfsclient.FileSync) }},
	} {
		b.Run(r.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := r.send(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
