package tenants

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestReadersSeeNoSecret tries every route, and waits for the event that adds a secret.
func TestReadersSeeNoSecret(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		onA := site.On("a")
		site.CreateVolume("--copies", "1")

		onA(cli.ExitOK, "cert", "create", "reader", "--read-only", "--out", site.Dir+"/reader.pem")
		bundle, err := os.ReadFile(site.Dir + "/reader.pem")
		site.Must(err)
		reader, err := client.Remote(site.Machines["a"].Peer, bundle)
		site.Must(err)
		defer reader.Close()
		ask := func(method, url string) string {
			body, err := (*api.Conn)(reader).Send(site.Context(), method, url, nil)
			if err != nil {
				return err.Error()
			}
			defer body.Close()
			text, _ := io.ReadAll(body) // what has arrived counts
			return string(text)
		}

		base := onA(cli.ExitOK, "config", "show")
		configure := func(secret string) {
			group := "groups: [{name: g, resources: [{systemd: app.service}], monitors: [{command: /bin/check -p" +
				secret + "}]}]\n"
			site.Must(os.WriteFile(site.Dir+"/cluster.yaml", []byte(base+group), 0o600))
			onA(cli.ExitOK, "config", "apply", "-f", site.Dir+"/cluster.yaml", "--force", "--yes")
		}
		configure("FIRSTSECRET")
		time.Sleep(time.Minute)

		events, err := reader.Events(site.Context(), 0, false)
		site.Must(err)
		waited := make(chan string, 1)
		go func() {
			waited <- ask(http.MethodGet, fmt.Sprint("/v1/events?wait=true&after=", events[len(events)-1].Seq))
		}()
		time.Sleep(time.Second)
		configure("NEXTSECRET")
		if text := <-waited; strings.Contains(text, "SECRET") || !strings.Contains(text, "[hidden]") {
			t.Errorf("the waiting reader got %s, want [hidden] in place of the secret", text)
		}

		placeholders := strings.NewReplacer("{volume}", "v", "{group}", "g", "{node}", "a")
		for _, operation := range api.Operations() {
			method, url, _ := strings.Cut(placeholders.Replace(operation.Pattern), " ")
			if text := ask(method, url); strings.Contains(text, "TSECRET") {
				t.Errorf("%s: got %s, want neither FIRSTSECRET nor NEXTSECRET", operation.Pattern, text)
			}
		}

		// An administrator sees the secret, and cannot overwrite it with what a reader sees.
		clitest.Mentions(t, onA(cli.ExitOK, "config", "show"), "NEXTSECRET")
		hidden := onA(cli.ExitOK, "config", "show", "--node", site.Machines["a"].Peer, "--cert", site.Dir+"/reader.pem")
		site.Must(os.WriteFile(site.Dir+"/hidden.yaml", []byte(hidden), 0o600))
		clitest.Mentions(t, onA(cli.ExitUsage, "config", "apply", "-f", site.Dir+"/hidden.yaml", "--force"),
			"in place of a secret")
	})
}

func TestStoredSecretCommands(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		onA := site.On("a")
		set := func(code int, value string, flags ...string) {
			t.Helper()
			ran := site.Run("a", value, append([]string{"config", "secret", "set", "chat"}, flags...)...)
			if ran.Code != code {
				t.Errorf("%q with %q: got %+v, want exit code %d", value, flags, ran, code)
			}
		}

		const url = "https://chat.example.com/PRIVATE\n"
		onA(cli.ExitUsage, "alert", "add", "ops", "--webhook-file", "secret:chat")
		set(cli.ExitUsage, url)
		set(cli.ExitUsage, "no URL", "--kind", "webhook-url")
		set(cli.ExitOK, url, "--kind", "webhook-url")
		onA(cli.ExitOK, "alert", "add", "ops", "--webhook-file", "secret:chat")
		set(cli.ExitFailed, url, "--kind", "webhook-url")
		set(cli.ExitOK, url, "--kind", "webhook-url", "--replace")

		listed := onA(cli.ExitOK, "config", "secret", "list")
		file := onA(cli.ExitOK, "config", "show")
		if all := listed + file + onA(cli.ExitOK, "events"); strings.Contains(all, "PRIVATE") {
			t.Errorf("got %s, want no value", all)
		}
		if !strings.Contains(listed, "channel ops") {
			t.Errorf("got the list %s, want the channel that uses the secret", listed)
		}
		if ran := site.Run("a", file, "config", "apply", "-f", "-"); ran.Code != cli.ExitOK {
			t.Errorf("applying %s: got %+v, want success", file, ran)
		}

		onA(cli.ExitFailed, "config", "secret", "remove", "chat")
		onA(cli.ExitOK, "alert", "remove", "ops")
		onA(cli.ExitOK, "config", "secret", "remove", "chat")
		if ran := site.Run("a", file, "config", "apply", "-f", "-", "--dry-run"); ran.Code != cli.ExitFailed {
			t.Errorf("a dry run without the secret: got %+v, want a failure", ran)
		}
	})
}
