//go:build integration

package doctor

import (
	"errors"
	"os"
	"os/user"
	"path/filepath"
	"testing"
)

// TestTunOtherUser covers the case where root can open the device but the node's user cannot.
func TestTunOtherUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatalf("running as user %d, want root, which alone checks on behalf of other users", os.Geteuid())
	}

	path := filepath.Join(t.TempDir(), "tun")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	nodeUser := &user.User{Username: "holdfast", Uid: "4711", Gid: "4712"}
	for _, tt := range []struct {
		mode     os.FileMode
		uid, gid int
		may      bool
	}{
		{0o600, 0, 0, false},
		{0o660, 0, 0, false},
		{0o666, 0, 0, true},
		{0o660, 0, 4712, true},
		{0o600, 4711, 0, true},
		{0o606, 0, 4712, false},
	} {
		if err := errors.Join(os.Chmod(path, tt.mode), os.Chown(path, tt.uid, tt.gid)); err != nil {
			t.Fatal(err)
		}

		if err := checkTun(path, nodeUser); (err == nil) != tt.may {
			t.Errorf("mode %v, owner %d:%d: got the error %v, want access: %v", tt.mode, tt.uid, tt.gid, err, tt.may)
		}
		if err := checkTun(path, nil); err != nil {
			t.Errorf("root itself: %v", err)
		}
	}
}
