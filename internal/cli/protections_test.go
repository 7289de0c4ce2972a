package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/test/nodetest"
)

func TestProtectionsAreKeptOrReported(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		add := func(path string, flags ...string) string {
			return onA(ExitOK, append([]string{"export", "add", "v", path, "--client", everyone}, flags...)...)
		}
		clone := func(path string, flags ...string) string {
			return onA(ExitOK, append([]string{"snapshot", "clone", "v", "/data", "s", path}, flags...)...)
		}

		add("/data/early", "--quota", "1GiB")
		mentions(t, onA(ExitOK, "export", "set", "v", "/data", "--audit", "changes", "--limit", "ops=900"),
			"do not apply in /data/early: audit changes, limit ops=900")
		mentions(t, onA(ExitOK, "export", "remove", "v", "/data/early"), "do not apply in /data: the quota")
		mentions(t, add("/data/team"), "do not apply in /data/team: limit ops=900")
		mentions(t, add("/data/quiet", "--audit", "none"), "do not apply in /data/quiet: audit changes")

		site.MustWrite(site.Mount("3", "/data"), "paper", []byte("x"))
		onA(ExitOK, "snapshot", "create", "v", "/data", "s")
		mentions(t, clone("/twin"), "do not apply in /twin: limit ops=900")
		mentions(t, clone("/open", "--audit", "none"), "do not apply in /open: audit changes")

		for _, export := range []string{"/data/team", "/twin"} {
			mount := site.Mount("3", export)
			site.MustWrite(mount, "f", nil)
			site.Must(mount.Remove(site.Context(), mount.Root(), "f"))
			wantLines(t, site.auditLines("a", ExitOK, export+"/f", "--op", "remove"), "0 remove ok "+export+"/f")
		}

		file := filepath.Join(site.Dir, "stricter.yaml")
		stricter := strings.Replace(onA(ExitOK, "config", "show"), "ops: 900", "ops: 800", 1)
		site.Must(os.WriteFile(file, []byte(stricter), 0o644))
		mentions(t, onA(ExitOK, "config", "apply", "-f", file, "--dry-run"), "in /data/team: limit ops=800")

		repo := filepath.Join(site.Dir, "repo")
		site.Must(os.Mkdir(repo, 0o777))
		onA(ExitOK, "backup", "run", "v", "--repository", repo)
		restore := func(from, to string) string {
			return onA(ExitOK, "backup", "restore", "v", "--repository", repo, "--path", from, "--to", to)
		}
		mentions(t, restore("/data/paper", "/open/again"), "do not apply in /open: audit changes")
		mentions(t, restore("/twin", "/third"), "do not apply in /third: audit changes")
	})
}
