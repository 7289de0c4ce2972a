//go:build integration

package idmap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// TestLookup looks up a user in 200 groups, in a mount namespace whose /etc/passwd and /etc/group
// contain that user.
func TestLookup(t *testing.T) {
	const inside = "HOLDFAST_TEST_GROUPS"
	if os.Getenv(inside) == "" {
		dir := t.TempDir()
		passwd, group := filepath.Join(dir, "passwd"), filepath.Join(dir, "group")
		lines := "root:x:0:\nprimary:x:70000:\n"
		for i := range 200 {
			lines += fmt.Sprintf("g%d:x:%d:other,busy\n", i, 50000+i)
		}
		if err := errors.Join(
			os.WriteFile(passwd, []byte("root:x:0:0::/:/bin/sh\nbusy:x:4711:70000::/:/bin/sh\nbusy@example.net:x:4714:0::/:/bin/sh\n4712:x:4713:0::/:/bin/sh\n"), 0o644),
			os.WriteFile(group, []byte(lines), 0o644),
		); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("unshare", "--mount", "sh", "-ec",
			`mount --bind "$1" /etc/passwd; mount --bind "$2" /etc/group; shift 2; exec "$@"`, "sh", passwd, group, os.Args[0], "-test.run=^TestLookup$")
		cmd.Env = append(os.Environ(), inside+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("in a mount namespace, which needs root: %v\n%s", err, out)
		}
		return
	}
	table, stop := start(t, New(slog.New(slog.DiscardHandler)))
	defer stop()
	groups := settle(table, 4711)
	if len(groups) != 201 || groups[0] != 50000 || groups[199] != 50199 || groups[200] != 70000 {
		t.Errorf("user in 200 groups: %d", groups)
	}
	for _, named := range []struct {
		name  string
		group bool
		want  uint32
	}{{"busy@example.org", false, 4711}, {"busy@example.net", false, 4714}, {"primary@example.org", true, 70000}, {"primary@example.org", false, 0}, {"-s@example.org", false, 0}} {
		id, known, settled := table.Number(netip.Addr{}, named.name, named.group)
		if settled != nil {
			Wait(context.Background(), settled)
			id, known, _ = table.Number(netip.Addr{}, named.name, named.group)
		}
		if id != named.want || known != (named.want != 0) {
			t.Errorf("%+v: %d, %v", named, id, known)
		}
	}
	if groups := settle(table, 4712); groups != nil {
		t.Errorf("a user whose name is the number of another has %d", groups)
	}
}
