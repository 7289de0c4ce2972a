package cli

import (
	"regexp"
	"strings"
	"testing"

	"holdfast/test/nodetest"
)

// TestSnapshotsAndQuotas runs the commands against a real node.
func TestSnapshotsAndQuotas(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "a").initAndJoin()
		for _, step := range []struct {
			code       int
			line, want string
		}{
			{
				ExitOK,
				"volume create main --listen 127.0.0.1:2049 --copies 1 --reserve 64MiB --export /home --client " +
					"127.0.0.1:rw",
				"",
			},
			{ExitOK, "export add main /db --client * --uid 7 --quota 1GiB", "exports /db"},
			{ExitOK, "quota set main /db --user default --size 1MiB", `each_user .* set to 1MiB`},
			{ExitOK, "quota set main /db --user 7 --files 9", `users\[7\] .* set to 1MiB, 9 files`},
			{ExitOK, "quota list main /db", `user 7 +\S+ \S+ +1.0 MiB +1 +9 +11 %`},
			{ExitOK, "quota remove main /db --user 7", `users\[7\] .* removed`},
			{ExitOK, "quota list main", `/db .* 1.0 GiB .*/home`},
			{ExitUsage, "quota set main /db --size 50", "with a unit"},
			{ExitUsage, "quota set main /db --size 0", "use none"},
			{ExitUsage, "quota set main /db --user alice --size 1GiB", "numeric ID"},
			{ExitFailed, "quota list main /none", "/none"},

			{ExitOK, "snapshot create main both", "took snapshot both of /db and /home"},
			{ExitFailed, "snapshot create main /db both", "both"},
			{ExitUsage, "snapshot create main db x", "starts with a slash"},
			{ExitUsage, "snapshot create main /db a/b", "a/b"},
			{ExitUsage, "snapshot create main daily.mine", "reserved"},
			{ExitFailed, "snapshot create main /none", "/none"},
			{ExitOK, "snapshot create main /db/ kept --lock-until 2d", "cannot be deleted before"},
			{ExitFailed, "snapshot lock main kept --until 1d", "cannot be shortened"},
			{ExitUsage, "snapshot lock main kept --until 2001-01-01", "in the past"},
			{ExitOK, "snapshot lock main kept --until 3d", "cannot be deleted before"},
			{ExitOK, "snapshot list main", `LOCKED UNTIL\n/db +both .*/db +kept .*/home +both`},
			{ExitOK, "__complete snapshot diff main /db k", `both\nkept\n`},
			{ExitOK, "snapshot diff main /db both kept", `^$`},
			{ExitFailed, "snapshot diff main /db none", "snapshot"},

			{ExitFailed, "snapshot clone main /db both /home", "already exports"},
			{ExitOK, "snapshot clone main /db both /test", "mount -t nfs"},
			{ExitOK, "export list", `/test .* \*\n`},
			{ExitUsage, "snapshot rollback main both", "--yes=both"},
			{
				ExitOK,
				"snapshot rollback main both --yes=both",
				"rolled /db and /home back.*holdfast snapshot rollback main before-rollback",
			},

			{ExitOK, "snapshot create main last", "/db, /home and /test"},
			{ExitUsage, "snapshot delete main last", "--yes=last"},
			{
				ExitFailed,
				"snapshot delete main last --older --yes=last",
				"nothing was deleted, because snapshot kept of /db is locked",
			},
			{
				ExitUsage,
				"snapshot delete main /home last --older",
				`3 snapshots in all: both, before-rollback\S*, last`,
			},
			{ExitOK, "export set main /test --client *:no_snapdir", ""},
			{ExitOK, "export set main /test --add-client 10.0.0.7:rw", "10.0.0.7 can reach .snapshot"},
			{ExitOK, "snapshot delete main /home last --older --yes=last", "deleted 3 snapshots of /home"},
			{ExitFailed, "snapshot delete main /home last --yes=last", "not found"},

			{ExitUsage, "export remove main /test --delete-data", "--yes=/test"},
			{ExitFailed, "export remove main /db --delete-data --yes=/db", "locked"},
			{ExitOK, "export remove main /test", "remain"},
			{ExitOK, "quota list main", `/test .*not exported`},
			{ExitFailed, "snapshot clone main /db both /test", "--delete-data"},
			{ExitOK, "export remove main /test --delete-data --yes=/test", "are deleted"},
			{ExitFailed, "export remove main /test --delete-data --yes=/test", "not found"},
			{ExitOK, "export add main /home/inner --client *", ""},
			{ExitOK, "snapshot create main /home/inner x", ""},
			{ExitFailed, "export remove main /home --delete-data --yes=/home", "/home/inner lies in /home"},
			{ExitFailed, "export remove main /home/inner", "nothing was changed.*snapshot"},
			{ExitOK, "export remove main /home/inner --delete-data --yes=/home/inner", ""},
			{ExitOK, "export set main /home --snapshots daily=2", "snapshots .* set to daily=2"},
		} {
			ran := site.run("a", "", strings.Fields(step.line)...)
			matches := regexp.MustCompile(`(?s)` + step.want).MatchString(ran.out + ran.errOut)
			if ran.code != step.code || !matches {
				t.Errorf("%s: want exit code %d and %q, got %+v", step.line, step.code, step.want, ran)
			}
		}

		site.await("a", `daily\.\S+ .*schedule:daily`, "snapshot", "list", "main", "/home")
		site.await("a", `"by": ?"[^"]{2,}",\s*"text": ?"snapshot both of /db was cloned to /test`,
			"events", "-o", "json", "-n", "0")
	})
}
