//go:build integration

package idmap

import (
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
		passwd := filepath.Join(dir, "passwd")
		group := filepath.Join(dir, "group")
		lines := "root:x:0:\nprimary:x:70000:\n2024:x:600:\n3dprint:x:601:\n"
		for i := range 200 {
			lines += fmt.Sprintf("g%d:x:%d:other,busy\n", i, 50000+i)
		}
		users := "root:x:0:0::/:/bin/sh\n" +
			"busy:x:4711:70000::/:/bin/sh\n" +
			"busy@example.net:x:4714:0::/:/bin/sh\n" +
			"4712:x:4713:0::/:/bin/sh\n"
		if err := os.WriteFile(passwd, []byte(users), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(group, []byte(lines), 0o644); err != nil {
			t.Fatal(err)
		}

		cmd := exec.Command("unshare", "--mount", "sh", "-ec",
			`mount --bind "$1" /etc/passwd; mount --bind "$2" /etc/group; shift 2; exec "$@"`,
			"sh", passwd, group, os.Args[0], "-test.run=^TestLookup$")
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
		t.Errorf("got the groups %d, want 50000 to 50199, and 70000", groups)
	}

	for _, named := range []struct {
		name  string
		group bool
		want  string
	}{
		{"busy@example.org", false, "4711"},
		{"busy@example.net", false, "4714"},
		{"primary@example.org", true, "70000"},
		{"primary@example.org", false, ""},
		{"-s@example.org", false, ""},
		{"+0@example.org", false, ""},
		{"4712@example.org", false, "4713"},
		{"2024@example.org", true, "600"},
		{"3dprint@example.org", true, "601"},
		{"8@example.org", false, "8"},
		{"8@example.org", true, "8"},
		{"busy@example.net@example.org", false, "4714"},
		{"busy@example.com@example.org", false, ""},
		{"4711", false, "busy"},
		{"4713", false, "4712"},
		{"4712", false, ""},
		{"601", true, "3dprint"},
	} {
		got, settled := table.Owner(netip.Addr{}, named.name, named.group)
		if settled != nil {
			<-settled
			got, _ = table.Owner(netip.Addr{}, named.name, named.group)
		}
		if got != named.want {
			t.Errorf("Owner(%q, group: %t): got %q, want %q", named.name, named.group, got, named.want)
		}
	}

	if groups := settle(table, 4712); groups != nil {
		t.Errorf("UID 4712, which is only a user's name, has the groups %d, want none", groups)
	}
}
