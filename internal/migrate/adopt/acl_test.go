package adopt

import (
	"bytes"
	"testing"
)

// A file whose ACL is lost must not become accessible to anyone that it may have shut out.
func TestLostACL(t *testing.T) {
	for _, name := range []string{"system.nfs4_acl", aclName} {
		host := &file{mode: 0o2775}
		mode, list := host.permissions(&attributes{lostNames: []string{name}})
		if mode != 0o2700 || list != "" {
			t.Errorf("with %s lost: got mode %o and ACL %v, want mode 2700 and no ACL", name, mode, list)
		}
	}
}

func FuzzDecodeACL(f *testing.F) {
	if list, err := decodeACL(hostACL()); err != nil || !bytes.Equal(encodeACL(list), hostACL()) {
		f.Fatalf("decoding the seed: got %v, %v; want an ACL that encodes as %x again", list, err, hostACL())
	}
	f.Add(hostACL())

	f.Fuzz(func(t *testing.T, value []byte) {
		list, err := decodeACL(value)
		if err != nil {
			return
		}
		if again, err := decodeACL(encodeACL(list)); again != list || err != nil {
			t.Errorf("after a round trip: got %v, %v; want %v", again, err, list)
		}
	})
}
