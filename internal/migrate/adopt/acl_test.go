package adopt

import (
	"bytes"
	"testing"
)

// A file whose ACL is lost must not become accessible to anyone that it may have shut out.
func TestLostACL(t *testing.T) {
	for _, name := range []string{"system.nfs4_acl", aclName} {
		if mode, list := (&file{mode: 0o2775}).permissions(&attributes{other: []string{name}}); mode != 0o2700 || list != "" {
			t.Errorf("%s: mode %o, ACL %v", name, mode, list)
		}
	}
}

func FuzzDecodeACL(f *testing.F) {
	if a, err := decodeACL(hostACL()); err != nil || !bytes.Equal(encodeACL(a), hostACL()) {
		f.Fatalf("%v, %v", a, err)
	}
	f.Add(hostACL())
	f.Fuzz(func(t *testing.T, b []byte) {
		if a, err := decodeACL(b); err == nil {
			if again, err := decodeACL(encodeACL(a)); again != a || err != nil {
				t.Errorf("%v became %v, %v", a, again, err)
			}
		}
	})
}
