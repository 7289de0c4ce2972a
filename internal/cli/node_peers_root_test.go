//go:build integration

package cli

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
)

// TestSavePeersAsOwner saves an address as root, on the full disk of another user's service.
func TestSavePeersAsOwner(t *testing.T) {
	const service = 54321
	data := t.TempDir()
	chmodErr := os.Chmod(filepath.Dir(data), 0o755)
	mountErr := unix.Mount("tmpfs", data, "tmpfs", 0, "size=64k,uid=54321,gid=54321")
	if err := errors.Join(chmodErr, mountErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(data, unix.MNT_DETACH) })

	err := asOwnerOf(data, func() error {
		clusterErr := os.Mkdir(join.Dir(data), 0o700)
		ballastErr := os.Mkdir(filepath.Join(data, "ballast"), 0o700)
		fillErr := os.WriteFile(filepath.Join(data, "ballast", "0"), make([]byte, 64<<10), 0o600)
		return errors.Join(clusterErr, ballastErr, fillErr)
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := savePeers(data, &identity.Identity{Node: 1}, []peerChange{{Peer: "b:7420", number: 2}}); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(filepath.Join(join.Dir(data), "moves.json"))
	if err != nil {
		t.Fatal(err)
	}
	if uid, _, _ := ownerOf(info); uid != service {
		t.Errorf("the file's owner: got %d, want %d", uid, service)
	}
}
