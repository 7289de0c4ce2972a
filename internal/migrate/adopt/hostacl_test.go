//go:build integration

package adopt

import (
	"bytes"
	"context"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs/vfstest"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// TestACL adopts a file with an ACL. The volume must have it, and an undo must leave it intact.
func TestACL(t *testing.T) {
	ctx := context.Background()
	o := newFixtureIn(t, vfstest.Ext4(t))
	name := filepath.Join(o.Dir, "team/large")
	if err := unix.Setxattr(name, aclName, hostACL(), 0); err != nil {
		t.Fatal(err)
	}
	s, err := o.Scan(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if len(s.Lost)+len(s.Obstacles) > 0 {
		t.Errorf("%+v", s)
	}
	a, err := o.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	err = plainCopy{a.restored()}.Read(ctx, func(_ context.Context, v *volume.Volume, _ time.Time) error {
		v.View(func(tx *volume.Tx) {
			n, errno := tx.Inode(schema.RootIno, 0)
			for _, name := range []string{"srv", "files", "team", "large"} {
				if errno == nfsstatus.OK {
					n, errno = tx.Tree.Lookup(nil, n, name)
				}
			}
			if errno != nfsstatus.OK || n.Mode != 0o770 || n.ACL.String() != "u::rwx,u:1000:rwx,g::r--,m::rwx,o::---" {
				t.Errorf("in the volume: %+v, %v", n, errno)
			}
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Undo(); err != nil {
		t.Fatal(err)
	}
	got, err := readGrowing(func(buf []byte) (int, error) { return unix.Lgetxattr(name, aclName, buf) })
	if err != nil || !bytes.Equal(got, hostACL()) {
		t.Errorf("afterwards the ACL is %x, %v", got, err)
	}
}
