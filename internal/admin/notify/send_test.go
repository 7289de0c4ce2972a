package notify

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

const hostile = "é\r\nBcc: evil@example.com\r\n.\r\n<!channel> $(exit 1) \x00\x1b"

// message returns a composed notification whose verdict and alert contain the hostile text.
func message() *api.Notification {
	notification := &api.Notification{
		Cluster: "office",
		Time:    time.Now(),
		Verdict: api.Verdict{Severity: api.SeverityDown, Text: hostile + strings.Repeat(" long", 30)},
		Begun:   []api.Alert{{Text: hostile, Remedy: "Start node b"}},
	}
	compose(notification, "" /* page */)
	return notification
}

// file writes a temporary executable file and returns its path.
func file(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(content), 0o700); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestWebhook(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var notification api.Notification
		err := json.NewDecoder(r.Body).Decode(&notification)
		switch {
		case r.URL.Path == "/moved/s3cret":
			http.Redirect(w, r, "/s3cret", http.StatusFound)
		case r.URL.Path != "/s3cret":
			http.Error(w, r.URL.Path, http.StatusNotFound)
		case err != nil || !strings.Contains(notification.Text, "&lt;!channel&gt;") ||
			notification.Begun[0].Text != hostile:
			t.Errorf("received %+v, %v; want <!channel> escaped in the text and the alert unchanged", notification, err)
		}
	}))
	defer server.Close()

	for target, want := range map[string]string{
		server.URL + "/s3cret\n":     "",
		server.URL + "/no/s3cret":    "404",
		server.URL + "/moved/s3cret": "302",
		"http://127.0.0.1:1/s3cret":  "refused",
		"s3cret":                     "must contain a URL",
		"s3cret\ns3cret":             "one line",
	} {
		channel := &config.Channel{Webhook: config.Webhook{URLFile: file(t, target)}}
		got := Sender{}.Send(t.Context(), channel, message()).Error
		if (want == "") != (got == "") || !strings.Contains(got, want) || strings.Contains(got, "s3cret") {
			t.Errorf("sending to %q: got the error %q, want %q without the secret", target, got, want)
		}
	}
}

func TestCommand(t *testing.T) {
	t.Setenv("INHERITED", "yes")
	send := func(ctx context.Context, script string) api.Delivery {
		return Sender{}.Send(ctx, &config.Channel{Command: file(t, "#!/bin/sh\n"+script)}, message())
	}

	delivery := send(t.Context(), `grep -q '"remedy":"Start node b"' && [ "$HOLDFAST_SEVERITY$INHERITED" = down ]`)
	if delivery.Error != "" {
		t.Errorf("a command that checks its input and environment: got %+v, want success", delivery)
	}

	delivery = send(t.Context(), "echo s3cret >&2; exit 3")
	if !strings.HasSuffix(delivery.Error, "exit status 3") || delivery.Output != "s3cret" {
		t.Errorf("a command that fails: got %+v, want exit status 3 and the output s3cret", delivery)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	delivery = send(ctx, "sleep 1000 & sleep 1000")
	if !strings.Contains(delivery.Error, "timed out") {
		t.Errorf("a command that hangs: got %+v, want it timed out", delivery)
	}
}
