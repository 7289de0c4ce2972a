package nlm

import (
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/rpc"
)

// FuzzArgs decodes input from unauthenticated peers, which is parsed before any access check.
func FuzzArgs(f *testing.F) {
	lock := nlm.Nlm4Lock{CallerName: "a", Fh: make([]byte, schema.HandleBytes), Oh: []byte("o"), LLen: 1}
	f.Add(uint32(procLock), encode(f, &nlm.Nlm4Lockargs{Cookie: []byte("c"), Alock: lock}))
	f.Add(uint32(procTestMsg), encode(f, &nlm.Nlm4Testargs{Alock: lock}))
	f.Add(uint32(procShare), encode(f, &nlm.Nlm4Shareargs{Share: nlm.Nlm4Share{CallerName: "a"}}))
	f.Add(uint32(procFreeAll), encode(f, &nlm.Nlm4Notify{Name: "a", State: 3}))

	p := &Program{}
	f.Fuzz(func(t *testing.T, proc uint32, b []byte) {
		req := volume.Request{Call: rpc.Call{Proc: proc, Args: b}}
		if p.Mutates(&req) {
			p.Scope(&req)
		}
		if n, ok := decodeNotice(b); ok && len(n.name) > maxStringBytes {
			t.Errorf("decoded a name of %d bytes, want at most %d", len(n.name), maxStringBytes)
		}
	})
}
