package auditlog

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"testing"
)

// TestPathHasher checks that a path's hash does not depend on the paths before it.
func TestPathHasher(t *testing.T) {
	deep := strings.Repeat("/directory", 100)
	var hasher pathHasher
	for _, path := range []string{"", "inode 7", deep + "/a", deep + "/b", deep, "/a/b", "/b/b", "/"} {
		sum := sha256.Sum256([]byte(path))
		if got := hasher.hashOf(path); got != hex.EncodeToString(sum[:16]) {
			t.Errorf("%q has the hash %s, want %x", path, got, sum[:16])
		}
	}
}
