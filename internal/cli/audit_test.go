package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/nodetest"
)

func TestAuditSurvivesAFlood(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t, "--audit-size", "4MiB", "--copies", "3", "--audit-days", "2")
		a(ExitOK, "export", "set", "v", "/data", "--audit", "changes")
		ctx := f.Context()
		auth := &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000}
		mallory, err := f.TryMount(ctx, nfsclient.Config{Export: "/data", Version: "3", Auth: auth})
		f.Must(err)
		f.MustWrite(f.Mount("3", "/data"), "thesis.tex", nil)
		f.Must(mallory.Remove(ctx, mallory.Root(), "thesis.tex"))

		dir := mallory.Root()
		for range 10 {
			dir, err = mallory.Mkdir(ctx, dir, strings.Repeat("\x01", 255), 0o755)
			f.Must(err)
		}
		for i := range uint32(3200) {
			f.Must(mallory.SetAttr(ctx, dir, nfsclient.SetAttr{Mode: new(0o700 + i%2)}))
		}

		mentions(t, a(ExitAttention, "audit", "/data/thesis.tex"), "create", "remove", "in no node's log")
		f.ExpectAlert(f.Leader(), "audit-loss")
		mentions(t, a(ExitAttention, "status"), "user 1000 on "+f.Network+".200 filled it")

		// A request without the setting is what a client of release 1.0 sends.
		a(ExitOK, "volume", "set", "v", "--audit-size", "8MiB", "--audit-days", "0")
		mentions(t, a(ExitOK, "config", "show"), "audit_days: 2")
		f.await("a", "OK: ", "status")
	})
}

func TestAuditHasReadsWithoutOpens(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			f, a := newTenants(t)
			ctx := f.Context()
			cl := f.Mount(version, "/data")
			f.MustWrite(cl, "secret", []byte("abcd"))
			file, err := cl.Open(ctx, cl.Root(), "secret", nfsclient.OpenOptions{})
			f.Must(err)
			a(ExitOK, "export", "set", "v", "/data", "--audit", "opens")

			for offset := range uint64(3) {
				_, _, err := file.Read(ctx, make([]byte, 1), offset+1)
				f.Must(err)
			}
			wantLines(t, f.auditLines("a", ExitOK, "/data/secret", "--op", "open"), "0 open ok /data/secret")
			f.Must(file.Write(ctx, []byte("x"), 1))
			mentions(t, a(ExitOK, "audit", "/data/secret"), "for writing")

			a(ExitOK, "export", "add", "v", "/data/team", "--client", everyone, "--audit", "none")
			mentions(t, a(ExitOK, "audit", "/data/team/f"), "/data/team is an export of its own")
		})
	}
}

func TestAuditSurvivesNewHardware(t *testing.T) {
	for name, moves := range map[string][]string{"one copy": {"a", "b", "c"}, "three copies": {"a,b,c", "b,c,d", "d,e,f"}} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			f, a := newTenants(t)
			for _, node := range []string{"d", "e", "f"} {
				f.Join(f.NewNode(node), cluster.RoleData, "")
			}
			cl := f.Mount("3", "/data")
			a(ExitOK, "export", "set", "v", "/data", "--audit", "changes")

			var want []string
			for _, nodes := range moves {
				// The data truncates the Raft log, from which a new copy could also get the record.
				f.MustWrite(cl, nodes, make([]byte, 4<<20))
				want = append(want, "0 create ok /data/"+nodes)
				time.Sleep(5 * time.Second) // virtual time for a checkpoint

				a(ExitOK, "volume", "set", "v", "--nodes", nodes, "--copies", fmt.Sprint(strings.Count(nodes, ",")+1))
				nodetest.Await(t, func() bool {
					state, err := f.Nodes[0].API().State(f.Context())
					return err == nil && len(state.Volume("v").Former) == 0 && state.NodeName(state.Volume("v").Members[0]) == nodes[:1]
				}, func() string { return "the volume has not moved to " + nodes })
				wantLines(t, f.auditLines("a", ExitOK, "--op", "create"), want...)
			}
		})
	}
}
