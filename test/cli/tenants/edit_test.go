package tenants

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// editOf returns an edit whose key is given as words.
func editOf(key string, value any) api.Edit { return api.Edit{Key: strings.Fields(key), Value: value} }

// TestConcurrentEdits changes different settings at the same time through all nodes.
func TestConcurrentEdits(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		site.CreateVolume()

		var editors sync.WaitGroup
		for i, edit := range []api.Edit{
			editOf("volumes v size", "3GiB"),
			editOf("volumes v rebuild_rate", "70MiB"),
			editOf("volumes v exports /data audit", "changes"),
			editOf("volumes v exports /data quota files", 12345),
			editOf("volumes v client_limits 10.1.1.1", map[string]any{"match": "10.1.1.1", "ops": 55}),
			editOf("nodes b zone", "south"),
			editOf("tick", "30ms"),
		} {
			editors.Go(func() {
				node := site.Nodes[i%len(site.Nodes)]
				if _, err := node.API().Edit(site.Context(), api.EditRequest{Edits: []api.Edit{edit}}); err != nil {
					t.Errorf("%v: %v", edit.Key, err)
				}
			})
		}
		editors.Wait()
		clitest.Mentions(t, site.On("a")(cli.ExitOK, "config", "show"),
			"3GiB", "70MiB", "audit: changes", "12345", "10.1.1.1", "south", "30ms")

		edit := func(edits ...api.Edit) error {
			_, err := site.Nodes[0].API().Edit(site.Context(), api.EditRequest{Edits: edits})
			return err
		}
		shrink := editOf("volumes v size", "2GiB")
		shrink.Was = "1GiB"
		if err := edit(editOf("volumes v rebuild_rate", nil), shrink); !errors.Is(err, cause.Outdated) {
			t.Errorf("an edit of a value that has changed: got %v, want it to be outdated", err)
		}
		clitest.Mentions(t, site.On("a")(cli.ExitOK, "config", "show"), "3GiB", "70MiB")

		shrink.Was = "3GiB"
		site.Must(edit(editOf("volumes v rebuild_rate", nil), editOf("volumes v client_limits 10.1.1.1", nil), shrink))
		shown := site.On("a")(cli.ExitOK, "config", "show")
		if !strings.Contains(shown, "2GiB") || strings.Contains(shown, "70MiB") || strings.Contains(shown, "10.1.1.1") {
			t.Errorf("got the configuration\n%s\nwant the size 2GiB, and neither limit", shown)
		}

		for _, refused := range [][]api.Edit{
			{editOf("", 1)},
			{editOf("volumes v", nil)},
			{editOf("volumes", []any{})},
			{editOf("volumes v sise", "1GiB")},
			{editOf("volumes v size unit", "GiB")},
			{editOf("volumes v exports /data path", "/other")},
			{editOf("volumes v size", "1GiB"), editOf("nodes b zone", "east")},
		} {
			if err := edit(refused...); !errors.Is(err, cause.Invalid) {
				t.Errorf("%v: got %v, want it to be invalid", refused, err)
			}
		}
	})
}

// TestRefusalsNameTheirSetting checks what the web page shows beside its fields.
func TestRefusalsNameTheirSetting(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		site.CreateVolume("--copies", "1")
		mail := map[string]any{"to": []string{"a@example.com"}, "from": "b@example.com", "server": "nonsense"}

		for _, tt := range []struct {
			edit     api.Edit
			key, why string
		}{
			{editOf("volumes v size", "large"), "size", "is not a size"},
			{editOf("volumes v node_port", 70000), "node_port", "out of range"},
			{editOf("volumes v address ip", "10.0.0.50"), "address ip", "has no prefix length"},
			{editOf("volumes v nfs4_root", "/none"), "nfs4_root", "or remove the setting"},
			{editOf("volumes v prefer", []string{"a", "a"}), "prefer 1", "used by another entry"},
			{editOf("volumes v exports /data clients", []any{map[string]any{"match": "1.2.3.4/99"}}), "0 match", "99"},
			{editOf("notify ops", map[string]any{"name": "ops", "mail": mail}), "mail server", "nonsense"},
			{editOf("nodes a zone", "a b"), "zone", "invalid name"},
		} {
			request := api.EditRequest{Edits: []api.Edit{tt.edit}, DryRun: true}
			_, err := site.Nodes[0].API().Edit(site.Context(), request)
			fits := func(problem api.Problem) bool {
				plain := !strings.Contains(problem.Message, "--") && !strings.Contains(problem.Message, "[0]")
				atKey := strings.HasSuffix(strings.Join(problem.Key, " "), tt.key)
				return plain && atKey && strings.Contains(problem.Message, tt.why)
			}
			if refusal, ok := errors.AsType[*api.Error](err); !ok || !slices.ContainsFunc(refusal.Problems, fits) {
				t.Errorf("%v: got %#v, want the problem %q at %s", tt.edit.Key, err, tt.why, tt.key)
			}
		}
	})
}

// TestWebhookURL follows the secret that holds a channel's URL.
func TestWebhookURL(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		onA := site.On("a")
		expectSecrets := func(want int) {
			t.Helper()
			var secrets []api.Secret
			site.Decode("a", &secrets, "config", "secret", "list")
			if len(secrets) != want {
				t.Errorf("got the secrets %v, want %d", secrets, want)
			}
		}

		onA(cli.ExitUsage, "alert", "add", "chat", "--webhook", "not a URL")
		expectSecrets(0)

		const url = "https://chat.example.com/hooks/TOKEN"
		longName := strings.Repeat("x", 63)
		printed := onA(cli.ExitOK, "alert", "add", "chat", "--webhook", url)
		if ran := site.Run("a", url+"\n", "notify", "create", longName, "--webhook", "-"); ran.Code != cli.ExitOK {
			t.Errorf("a URL on standard input: got %+v, want success", ran)
		}
		onA(cli.ExitFailed, "alert", "add", "chat", "--webhook", url, "--severity", "down")
		expectSecrets(2)

		listed := onA(cli.ExitOK, "alert", "list")
		clitest.Mentions(t, listed, "there are no alerts", "chat")
		printed = fmt.Sprint(printed, listed, onA(cli.ExitOK, "config", "show"), onA(cli.ExitOK, "events"))
		if strings.Contains(printed, "TOKEN") {
			t.Errorf("the URL is shown:\n%s", printed)
		}

		onA(cli.ExitOK, "alert", "remove", "chat")
		onA(cli.ExitOK, "alert", "remove", longName)
		expectSecrets(0)
	})
}

// TestGuessesOnACluster tries the guesses whose answer depends on the cluster.
func TestGuessesOnACluster(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		site.CreateVolume("--copies", "1")
		onA := site.On("a")

		clitest.Mentions(t, onA(cli.ExitUsage, "clients", "list"), "did you mean `holdfast clients`?")
		clitest.Mentions(t, onA(cli.ExitOK, "node", "disk", "list"), "(default)", site.Nodes[0].Dir)

		onA(cli.ExitOK, "mirror", "add", "v", "/data", "--accept", "far")
		clitest.Mentions(t, onA(cli.ExitFailed, "mirror", "add", "v", "/data", "--accept", "near"), "mirror set")
		onA(cli.ExitOK, "backup", "add", "v", "job", "--repository", "s3://backups/v", "--force")
		clitest.Mentions(t, onA(cli.ExitFailed, "backup", "add", "v", "job", "--repository", "/other"), "backup set")
	})
}
