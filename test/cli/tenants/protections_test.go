package tenants

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

func TestProtectionsAreKeptOrReported(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		add := func(path string, flags ...string) string {
			return onA(cli.ExitOK, append([]string{"export", "add", "v", path, "--client", everyone}, flags...)...)
		}
		clone := func(path string, flags ...string) string {
			return onA(cli.ExitOK, append([]string{"snapshot", "clone", "v", "/data", "s", path}, flags...)...)
		}

		add("/data/early", "--quota", "1GiB")
		clitest.Mentions(t, onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "changes", "--limit", "ops=900"),
			"do not apply in /data/early: audit changes, limit ops=900")
		clitest.Mentions(t, onA(cli.ExitOK, "export", "remove", "v", "/data/early"), "do not apply in /data: the quota")
		clitest.Mentions(t, add("/data/team"), "do not apply in /data/team: limit ops=900")
		clitest.Mentions(t, add("/data/quiet", "--audit", "none"), "do not apply in /data/quiet: audit changes")

		site.MustWrite(site.Mount("3", "/data"), "paper", []byte("x"))
		onA(cli.ExitOK, "snapshot", "create", "v", "/data", "s")
		clitest.Mentions(t, clone("/twin"), "do not apply in /twin: limit ops=900")
		clitest.Mentions(t, clone("/open", "--audit", "none"), "do not apply in /open: audit changes")

		for _, export := range []string{"/data/team", "/twin"} {
			mount := site.Mount("3", export)
			site.MustWrite(mount, "f", nil)
			site.Must(mount.Remove(site.Context(), mount.Root(), "f"))
			wantLines(t, auditLines(site, "a", cli.ExitOK, export+"/f", "--op", "remove"), "0 remove ok "+export+"/f")
		}

		file := filepath.Join(site.Dir, "stricter.yaml")
		stricter := strings.Replace(onA(cli.ExitOK, "config", "show"), "ops: 900", "ops: 800", 1)
		site.Must(os.WriteFile(file, []byte(stricter), 0o644))
		clitest.Mentions(t, onA(cli.ExitOK, "config", "apply", "-f", file, "--dry-run"), "in /data/team: limit ops=800")

		repo := filepath.Join(site.Dir, "repo")
		site.Must(os.Mkdir(repo, 0o777))
		onA(cli.ExitOK, "backup", "run", "v", "--repository", repo)
		restore := func(from, to string) string {
			return onA(cli.ExitOK, "backup", "restore", "v", "--repository", repo, "--path", from, "--to", to)
		}
		clitest.Mentions(t, restore("/data/paper", "/open/again"), "do not apply in /open: audit changes")
		clitest.Mentions(t, restore("/twin", "/third"), "do not apply in /third: audit changes")
	})
}
