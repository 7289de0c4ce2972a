package tenants

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cli"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

func TestAuditSurvivesAFlood(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t, "--audit-size", "4MiB", "--copies", "3", "--audit-days", "2")
		onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "changes")

		ctx := site.Context()
		auth := &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000}
		mallory, err := site.TryMount(ctx, nfsclient.Config{Export: "/data", Version: "3", Auth: auth})
		site.Must(err)
		site.MustWrite(site.Mount("3", "/data"), "thesis.tex", nil)
		site.Must(mallory.Remove(ctx, mallory.Root(), "thesis.tex"))

		// Many records with a long path must not displace the record of the removal.
		dir := mallory.Root()
		for range 10 {
			dir, err = mallory.Mkdir(ctx, dir, strings.Repeat("\x01", 255), 0o755)
			site.Must(err)
		}
		for i := range uint32(3200) {
			site.Must(mallory.SetAttr(ctx, dir, nfsclient.SetAttr{Mode: new(0o700 + i%2)}))
		}

		clitest.Mentions(t, onA(cli.ExitAttention, "audit", "/data/thesis.tex"), "create", "remove", "in no node's log")
		site.ExpectAlert(site.Leader(), "audit-loss")
		clitest.Mentions(t, onA(cli.ExitAttention, "status"), "user 1000 on "+site.Network+".200 filled it")

		// A request without the setting is what a client of release 1.0 sends.
		onA(cli.ExitOK, "volume", "set", "v", "--audit-size", "8MiB", "--audit-days", "0")
		clitest.Mentions(t, onA(cli.ExitOK, "config", "show"), "audit_days: 2")
		site.Await("a", "OK: ", "status")
	})
}

func TestAuditHasReadsWithoutOpens(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			site, onA := newTenants(t)
			ctx := site.Context()
			mount := site.Mount(version, "/data")
			site.MustWrite(mount, "secret", []byte("abcd"))
			file, err := mount.Open(ctx, mount.Root(), "secret", nfsclient.OpenOptions{})
			site.Must(err)
			onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "opens")

			for offset := range uint64(3) {
				_, _, err := file.Read(ctx, make([]byte, 1), offset+1)
				site.Must(err)
			}
			wantLines(t, auditLines(site, "a", cli.ExitOK, "/data/secret", "--op", "open"), "0 open ok /data/secret")

			site.Must(file.Write(ctx, []byte("x"), 1))
			clitest.Mentions(t, onA(cli.ExitOK, "audit", "/data/secret"), "for writing")

			onA(cli.ExitOK, "export", "add", "v", "/data/team", "--client", everyone, "--audit", "none")
			clitest.Mentions(t, onA(cli.ExitOK, "audit", "/data/team/f"), "/data/team is an export of its own")
		})
	}
}

func TestAuditSurvivesNewHardware(t *testing.T) {
	journeys := map[string][]string{"one copy": {"a", "b", "c"}, "three copies": {"a,b,c", "b,c,d", "d,e,f"}}
	for name, moves := range journeys {
		nodetest.Subtest(t, name, func(t *testing.T) {
			site, onA := newTenants(t)
			for _, node := range []string{"d", "e", "f"} {
				site.Join(site.NewNode(node), cluster.RoleData, "")
			}
			mount := site.Mount("3", "/data")
			onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "changes")

			var want []string
			for _, nodes := range moves {
				// The data truncates the Raft log, from which a new copy could also get the record.
				site.MustWrite(mount, nodes, make([]byte, 4<<20))
				want = append(want, "0 create ok /data/"+nodes)
				time.Sleep(5 * time.Second) // virtual time for a checkpoint

				copies := strings.Count(nodes, ",") + 1
				onA(cli.ExitOK, "volume", "set", "v", "--nodes", nodes, "--copies", fmt.Sprint(copies))
				nodetest.Await(t, func() bool {
					state, err := site.Nodes[0].API().State(site.Context())
					if err != nil {
						return false
					}
					volume := state.Volume("v")
					return len(volume.Former) == 0 && state.NodeName(volume.Members[0]) == nodes[:1]
				}, func() string { return "the volume has not moved to " + nodes })
				wantLines(t, auditLines(site, "a", cli.ExitOK, "--op", "create"), want...)
			}
		})
	}
}
