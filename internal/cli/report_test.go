package cli

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/vfs"
	"holdfast/test/nodetest"
)

// TestReport plants secrets in a real cluster and searches the archives for them: with all nodes
// up, and without a majority while the local node hangs.
func TestReport(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		machines := newFleet(t, "ab").initAndJoin()
		dir, on, check := machines.Dir, machines.on("a"), machines.Must
		in := func(name string) string { return filepath.Join(dir, name) }
		check(os.Mkdir(in("notify"), 0o700), os.Symlink("/bin/true", in("notify/true")))
		for _, n := range machines.Nodes {
			n.Machine.Install(in("notify/true"))
		}
		var token api.TokenResult
		machines.must("a", &token, "node", "add")

		for _, round := range []string{"former", "current"} {
			check(os.WriteFile(in("spec"), []byte(strings.ReplaceAll(`
volumes: []
nodes: [{name: a, fence: {agent: fence_test, with: ["community=two words, PLANTED1"]}}]
groups:
  - name: db
    stopped: true
    resources:
      - {ocf: "heartbeat:test", with: ["passwd=PLANTED2", "dsn=x PLANTED3"]}
      - exec: {start: /bin/db -pPLANTED4, stop: /bin/true, check: /bin/true}
    monitors: [{command: /bin/ping-db PLANTED5}]
`, "PLANTED", round+"PLANTED")), 0o600))
			on(ExitOK, "config", "apply", "-f", in("spec"), "--yes", "--force")
		}
		check(os.WriteFile(in("notify/url"), []byte("http://127.0.0.1:1/PLANTED6\n"), 0o600))
		check(os.WriteFile(in("notify/password"), []byte("PLANTED7\n"), 0o600))
		on(ExitUsage, "alert", "add", "shell", "--command", "/bin/sh")
		on(ExitOK, "alert", "add", "ok", "--command", in("notify/true"))
		on(ExitOK, "alert", "test")
		on(ExitOK, "alert", "add", "hook", "--webhook-file", in("notify/url"))
		on(ExitOK, "alert", "add", "mail", "--to", "a@x.org", "--from", "b@x.org", "--server", "127.0.0.1:1", "--user", "u", "--password-file", in("notify/password"))
		on(ExitOK, "alert", "remove", "ok")
		if out := on(ExitFailed, "alert", "test", "hook"); strings.Count(out, "FAILED") != 2 || !strings.Contains(out, "refused") || strings.Contains(out, "PLANTED") {
			t.Errorf("alert test:\n%s", out)
		}
		var user api.UserResult
		machines.must("a", &user, "user", "add", "robot", "--token")
		on(ExitOK, "node", "maintenance", "on", "--why", "currentPLANTED2 PLANTED7 http://127.0.0.1:1/PLANTED6 "+token.Token+" "+user.Token)

		contents := make(map[string][]byte)
		collect := func(name string, want []string, flags ...string) {
			t.Helper()
			if r := machines.run("a", "", append([]string{"doctor", "report", in(name)}, flags...)...); r.code != ExitOK && r.code != ExitAttention {
				t.Fatalf("%+v", r)
			}
			f, err := os.Open(in(name))
			check(err)
			defer f.Close()
			if info, err := f.Stat(); err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("%v, %v", info, err)
			}
			unzipped, err := gzip.NewReader(f)
			check(err)
			for archive := tar.NewReader(unzipped); ; {
				h, err := archive.Next()
				if err == io.EOF {
					break
				}
				check(err)
				var r io.Reader = archive
				if strings.HasSuffix(h.Name, ".pprof") {
					r, err = gzip.NewReader(r)
					check(err)
				}
				_, path, _ := strings.Cut(h.Name, "/")
				contents[name+"/"+path], err = io.ReadAll(r)
				check(err)
			}
			for _, w := range want {
				if path, text, _ := strings.Cut(w, " "); !bytes.Contains(contents[name+"/"+path], []byte(text)) {
					t.Errorf("%s: no %q in %s; missing:\n%s", name, text, path, contents[name+"/missing.txt"])
				}
			}
		}
		collect("up", []string{
			"nodes/a/config.json passwd=[hidden]", "nodes/a/events.json can be fenced", "nodes/b/status.json verdict", "nodes/b/log.txt node started",
			"nodes/b/metrics.txt holdfast_node_info", "nodes/b/goroutines.txt (*alerts).watch", "nodes/b/heap.pprof inuse_space", "nodes/b/doctor.json found",
			"nodes/b/failovers.json [",
		}, "--profile", "0")
		machines.MustStop(machines.Nodes[0])
		hung, err := platform.Listen(machines.Context(), "unix", filepath.Join(in("a"), api.SocketName))
		check(err)
		defer hung.Close()
		collect("hung", []string{"missing.txt nodes/a", "local/state.json fence_test", "nodes/b/state.json fence_test"}, "--profile", "0", "--timeout", "5s")

		id, err := identity.Load(identity.Dir(in("a")))
		check(err)
		m, err := cluster.OpenMachine(vfs.OS(), cluster.Name(join.Dir(in("a"))), nil)
		check(err)
		secrets := []string{"PLANTED", "PRIVATE KEY", token.Token, user.Token, m.State().User("robot").Hash}
		for _, key := range [][]byte{id.ClusterKey, m.State().SealedKey, m.State().Token(token.ID).Hash} {
			secrets = append(secrets, string(key), base64.StdEncoding.EncodeToString(key), fmt.Sprintf("%x", key))
		}
		for name, content := range contents {
			for _, secret := range secrets {
				if at := bytes.Index(content, []byte(secret)); at >= 0 {
					t.Errorf("%s has a secret: %q", name, content[max(0, at-100):at+len(secret)])
				}
			}
		}
	})
}
