package repairs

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
	"holdfast/internal/cli"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/vfs"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestReport plants secrets in a real cluster and searches the archives for them: with all nodes
// up, and without a majority while the local node hangs.
func TestReport(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		machines := clitest.NewFleet(t, "ab").InitAndJoin()
		dir := machines.Dir
		onA := machines.On("a")
		check := machines.Must
		pathOf := func(name string) string { return filepath.Join(dir, name) }

		check(os.Mkdir(pathOf("notify"), 0o700), os.Symlink("/bin/true", pathOf("notify/true")))
		for _, n := range machines.Nodes {
			n.Machine.Install(pathOf("notify/true"))
		}
		var token api.TokenResult
		machines.Decode("a", &token, "node", "add")

		for _, round := range []string{"former", "current"} {
			check(os.WriteFile(pathOf("spec"), []byte(strings.ReplaceAll(`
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
			onA(cli.ExitOK, "config", "apply", "-f", pathOf("spec"), "--yes", "--force")
		}

		check(os.WriteFile(pathOf("notify/url"), []byte("http://127.0.0.1:1/PLANTED6\n"), 0o600))
		check(os.WriteFile(pathOf("notify/password"), []byte("PLANTED7\n"), 0o600))
		onA(cli.ExitUsage, "alert", "add", "shell", "--command", "/bin/sh")
		onA(cli.ExitOK, "alert", "add", "ok", "--command", pathOf("notify/true"))
		onA(cli.ExitOK, "alert", "test")
		onA(cli.ExitOK, "alert", "add", "hook", "--webhook-file", pathOf("notify/url"))
		onA(cli.ExitOK, "alert", "add", "mail", "--to", "a@x.org", "--from", "b@x.org", "--server", "127.0.0.1:1",
			"--user", "u", "--password-file", pathOf("notify/password"))
		onA(cli.ExitOK, "alert", "remove", "ok")
		out := onA(cli.ExitFailed, "alert", "test", "hook")
		if strings.Count(out, "FAILED") != 2 || !strings.Contains(out, "refused") || strings.Contains(out, "PLANTED") {
			t.Errorf("alert test: want 2 failures, a refused connection and no secret, got:\n%s", out)
		}

		var user api.UserResult
		machines.Decode("a", &user, "user", "add", "robot", "--token")
		onA(cli.ExitOK, "node", "maintenance", "on",
			"--why", "currentPLANTED2 PLANTED7 http://127.0.0.1:1/PLANTED6 "+token.Token+" "+user.Token)

		// collect makes a report and adds its files to contents. Each element of want is a path in
		// the archive, a space, and a text that the file must contain.
		contents := make(map[string][]byte)
		collect := func(name string, want []string, flags ...string) {
			t.Helper()
			ran := machines.Run("a", "", append([]string{"doctor", "report", pathOf(name)}, flags...)...)
			if ran.Code != cli.ExitOK && ran.Code != cli.ExitAttention {
				t.Fatalf("doctor report: got %+v, want exit code %d or %d", ran, cli.ExitOK, cli.ExitAttention)
			}

			file, err := os.Open(pathOf(name))
			check(err)
			defer file.Close()
			if info, err := file.Stat(); err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("the archive: got %v and error %v, want mode 0600", info, err)
			}

			unzipped, err := gzip.NewReader(file)
			check(err)
			archive := tar.NewReader(unzipped)
			for {
				header, err := archive.Next()
				if err == io.EOF {
					break
				}
				check(err)

				var content io.Reader = archive
				if strings.HasSuffix(header.Name, ".pprof") {
					content, err = gzip.NewReader(content)
					check(err)
				}
				_, path, _ := strings.Cut(header.Name, "/")
				contents[name+"/"+path], err = io.ReadAll(content)
				check(err)
			}

			for _, pathAndText := range want {
				path, text, _ := strings.Cut(pathAndText, " ")
				if !bytes.Contains(contents[name+"/"+path], []byte(text)) {
					t.Errorf("report %s lacks the expected %q in %s; its missing.txt:\n%s",
						name, text, path, contents[name+"/missing.txt"])
				}
			}
		}

		collect("up", []string{
			"nodes/a/config.json passwd=[hidden]", "nodes/a/events.json can be fenced", "nodes/b/status.json verdict",
			"nodes/b/log.txt node started",
			"nodes/b/metrics.txt holdfast_node_info", "nodes/b/goroutines.txt alerting.(*Service).Watch",
			"nodes/b/heap.pprof inuse_space", "nodes/b/doctor.json found",
			"nodes/b/failovers.json [",
		}, "--profile", "0")

		machines.MustStop(machines.Nodes[0])
		hung, err := platform.Listen(machines.Context(), "unix", filepath.Join(pathOf("a"), api.SocketName))
		check(err)
		defer hung.Close()
		collect("hung", []string{"missing.txt nodes/a", "local/state.json fence_test", "nodes/b/state.json fence_test"},
			"--profile", "0", "--timeout", "5s")

		id, err := identity.Load(identity.Dir(pathOf("a")))
		check(err)
		stateMachine, err := cluster.OpenMachine(vfs.OS(), cluster.StateFile(join.Dir(pathOf("a"))), nil)
		check(err)
		secrets := []string{"PLANTED", "PRIVATE KEY", token.Token, user.Token, stateMachine.State().User("robot").Hash}
		for _, key := range [][]byte{
			id.ClusterKey, stateMachine.State().SealedKey, stateMachine.State().Token(token.ID).Hash,
		} {
			secrets = append(secrets, string(key), base64.StdEncoding.EncodeToString(key), fmt.Sprintf("%x", key))
		}

		for name, content := range contents {
			for _, secret := range secrets {
				if at := bytes.Index(content, []byte(secret)); at >= 0 {
					t.Errorf("%s: got %q, want no secret", name, content[max(0, at-100):at+len(secret)])
				}
			}
		}
	})
}
