package data

import (
	"regexp"
	"strings"
	"testing"

	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestSnapshotsAndQuotas runs the commands against a real node.
func TestSnapshotsAndQuotas(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		for _, step := range []struct {
			code       int
			line, want string
		}{
			{
				cli.ExitOK,
				"volume create main --listen 127.0.0.1:2049 --copies 1 --reserve 64MiB --export /home --client " +
					"127.0.0.1:rw",
				"",
			},
			{cli.ExitOK, "export add main /db --client * --uid 7 --quota 1GiB", "exports /db"},
			{cli.ExitOK, "quota set main /db --user default --size 1MiB", `each_user .* set to 1MiB`},
			{cli.ExitOK, "quota set main /db --user 7 --files 9", `users\[7\] .* set to 1MiB, 9 files`},
			{cli.ExitOK, "quota list main /db", `user 7 +\S+ \S+ +1.0 MiB +1 +9 +11 %`},
			{cli.ExitOK, "quota remove main /db --user 7", `users\[7\] .* removed`},
			{cli.ExitOK, "quota list main", `/db .* 1.0 GiB .*/home`},
			{cli.ExitUsage, "quota set main /db --size 50", "with a unit"},
			{cli.ExitUsage, "quota set main /db --size 0", "use none"},
			{cli.ExitUsage, "quota set main /db --user alice --size 1GiB", "numeric ID"},
			{cli.ExitFailed, "quota list main /none", "/none"},

			{cli.ExitOK, "snapshot create main both", "took snapshot both of /db and /home"},
			{cli.ExitFailed, "snapshot create main /db both", "both"},
			{cli.ExitUsage, "snapshot create main db x", "starts with a slash"},
			{cli.ExitUsage, "snapshot create main /db a/b", "a/b"},
			{cli.ExitUsage, "snapshot create main daily.mine", "reserved"},
			{cli.ExitFailed, "snapshot create main /none", "/none"},
			{cli.ExitOK, "snapshot create main /db/ kept --lock-until 2d", "cannot be deleted before"},
			{cli.ExitFailed, "snapshot lock main kept --until 1d", "cannot be shortened"},
			{cli.ExitUsage, "snapshot lock main kept --until 2001-01-01", "in the past"},
			{cli.ExitOK, "snapshot lock main kept --until 3d", "cannot be deleted before"},
			{cli.ExitOK, "snapshot list main", `LOCKED UNTIL\n/db +both .*/db +kept .*/home +both`},
			{cli.ExitOK, "__complete snapshot diff main /db k", `both\nkept\n`},
			{cli.ExitOK, "snapshot diff main /db both kept", `^$`},
			{cli.ExitFailed, "snapshot diff main /db none", "snapshot"},

			{cli.ExitFailed, "snapshot clone main /db both /home", "already exports"},
			{cli.ExitOK, "snapshot clone main /db both /test", "mount -t nfs"},
			{cli.ExitOK, "export list", `/test .* \*\n`},
			{cli.ExitUsage, "snapshot rollback main both", "--yes=both"},
			{
				cli.ExitOK,
				"snapshot rollback main both --yes=both",
				"rolled /db and /home back.*holdfast snapshot rollback main before-rollback",
			},

			{cli.ExitOK, "snapshot create main last", "/db, /home and /test"},
			{cli.ExitUsage, "snapshot delete main last", "--yes=last"},
			{
				cli.ExitFailed,
				"snapshot delete main last --older --yes=last",
				"nothing was deleted, because snapshot kept of /db is locked",
			},
			{
				cli.ExitUsage,
				"snapshot delete main /home last --older",
				`3 snapshots in all: both, before-rollback\S*, last`,
			},
			{cli.ExitOK, "export set main /test --client *:no_snapdir", ""},
			{cli.ExitOK, "export set main /test --add-client 10.0.0.7:rw", "10.0.0.7 can reach .snapshot"},
			{cli.ExitOK, "snapshot delete main /home last --older --yes=last", "deleted 3 snapshots of /home"},
			{cli.ExitFailed, "snapshot delete main /home last --yes=last", "not found"},

			{cli.ExitUsage, "export remove main /test --delete-data", "--yes=/test"},
			{cli.ExitFailed, "export remove main /db --delete-data --yes=/db", "locked"},
			{cli.ExitOK, "export remove main /test", "remain"},
			{cli.ExitOK, "quota list main", `/test .*not exported`},
			{cli.ExitFailed, "snapshot clone main /db both /test", "--delete-data"},
			{cli.ExitOK, "export remove main /test --delete-data --yes=/test", "are deleted"},
			{cli.ExitFailed, "export remove main /test --delete-data --yes=/test", "not found"},
			{cli.ExitOK, "export add main /home/inner --client *", ""},
			{cli.ExitOK, "snapshot create main /home/inner x", ""},
			{cli.ExitFailed, "export remove main /home --delete-data --yes=/home", "/home/inner lies in /home"},
			{cli.ExitFailed, "export remove main /home/inner", "nothing was changed.*snapshot"},
			{cli.ExitOK, "export remove main /home/inner --delete-data --yes=/home/inner", ""},
			{cli.ExitOK, "export set main /home --snapshots daily=2", "snapshots .* set to daily=2"},
		} {
			ran := site.Run("a", "", strings.Fields(step.line)...)
			matches := regexp.MustCompile(`(?s)` + step.want).MatchString(ran.Out + ran.ErrOut)
			if ran.Code != step.code || !matches {
				t.Errorf("%s: want exit code %d and %q, got %+v", step.line, step.code, step.want, ran)
			}
		}

		site.Await("a", `daily\.\S+ .*schedule:daily`, "snapshot", "list", "main", "/home")
		site.Await("a", `"by": ?"[^"]{2,}",\s*"text": ?"snapshot both of /db was cloned to /test`,
			"events", "-o", "json", "-n", "0")
	})
}
