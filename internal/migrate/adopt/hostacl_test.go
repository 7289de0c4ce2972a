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
	env := newFixtureIn(t, vfstest.Ext4(t))
	name := filepath.Join(env.Dir, "team/large")
	if err := unix.Setxattr(name, aclName, hostACL(), 0); err != nil {
		t.Fatal(err)
	}

	survey, err := env.Scan(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if len(survey.Lost)+len(survey.Obstacles) > 0 {
		t.Errorf("got the survey %+v, want no losses or obstacles", survey)
	}

	attempt, err := env.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	err = plainCopy{attempt.restored()}.Read(ctx, func(_ context.Context, v *volume.Volume, _ time.Time) error {
		v.View(func(tx *volume.Tx) {
			inode, status := tx.Inode(schema.RootIno, 0)
			for _, name := range []string{"srv", "files", "team", "large"} {
				if status == nfsstatus.OK {
					inode, status = tx.Tree.Lookup(nil, inode, name)
				}
			}

			const want = "u::rwx,u:1000:rwx,g::r--,m::rwx,o::---"
			if status != nfsstatus.OK || inode.Mode != 0o770 || inode.ACL.String() != want {
				t.Errorf("in the volume: got %+v, %v; want mode 0770 and ACL %s", inode, status, want)
			}
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := attempt.Undo(); err != nil {
		t.Fatal(err)
	}
	got, err := readGrowing(func(buf []byte) (int, error) { return unix.Lgetxattr(name, aclName, buf) })
	if err != nil || !bytes.Equal(got, hostACL()) {
		t.Errorf("the ACL after the undo: got %x, %v; want %x", got, err, hostACL())
	}
}
