package cli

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
	"holdfast/test/nodetest"
)

// TestReadersSeeNoSecret tries every route, and waits for the event that adds a secret.
func TestReadersSeeNoSecret(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "a").initAndJoin()
		a := f.on("a")
		f.createVolume("--copies", "1")
		a(ExitOK, "cert", "create", "reader", "--read-only", "--out", f.Dir+"/reader.pem")
		bundle, err := os.ReadFile(f.Dir + "/reader.pem")
		f.Must(err)
		reader, err := client.Remote(f.machines["a"].Peer, bundle)
		f.Must(err)
		defer reader.Close()
		ask := func(method, url string) string {
			body, err := (*api.Conn)(reader).Send(f.Context(), method, url, nil)
			if err != nil {
				return err.Error()
			}
			defer body.Close()
			text, _ := io.ReadAll(body) // what has arrived counts
			return string(text)
		}
		base := a(ExitOK, "config", "show")
		configure := func(secret string) {
			group := "groups: [{name: g, resources: [{systemd: app.service}], monitors: [{command: /bin/check -p" + secret + "}]}]\n"
			f.Must(os.WriteFile(f.Dir+"/cluster.yaml", []byte(base+group), 0o600))
			a(ExitOK, "config", "apply", "-f", f.Dir+"/cluster.yaml", "--force", "--yes")
		}
		configure("FIRSTSECRET")
		time.Sleep(time.Minute)
		events, err := reader.Events(f.Context(), 0, false)
		f.Must(err)
		waited := make(chan string, 1)
		go func() {
			waited <- ask(http.MethodGet, fmt.Sprint("/v1/events?wait=true&after=", events[len(events)-1].Seq))
		}()
		time.Sleep(time.Second)
		configure("NEXTSECRET")
		if text := <-waited; strings.Contains(text, "SECRET") || !strings.Contains(text, "[hidden]") {
			t.Errorf("the waiting reader gets %s", text)
		}
		for _, rt := range api.Operations() {
			method, url, _ := strings.Cut(strings.NewReplacer("{volume}", "v", "{group}", "g", "{node}", "a").Replace(rt.Pattern), " ")
			if text := ask(method, url); strings.Contains(text, "TSECRET") {
				t.Errorf("%s: %s", rt.Pattern, text)
			}
		}
		mentions(t, a(ExitOK, "config", "show"), "NEXTSECRET")
		f.Must(os.WriteFile(f.Dir+"/hidden.yaml", []byte(a(ExitOK, "config", "show", "--node", f.machines["a"].Peer, "--cert", f.Dir+"/reader.pem")), 0o600))
		mentions(t, a(ExitUsage, "config", "apply", "-f", f.Dir+"/hidden.yaml", "--force"), "in place of a secret")
	})
}
