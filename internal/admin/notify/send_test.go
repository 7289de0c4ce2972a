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

func message() *api.Notification {
	m := &api.Notification{
		Cluster: "office", Time: time.Now(), Verdict: api.Verdict{Severity: api.SeverityDown, Text: hostile + strings.Repeat(" long", 30)},
		Begun: []api.Alert{{Text: hostile, Remedy: "Start node b"}},
	}
	compose(m)
	return m
}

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
		var m api.Notification
		switch err := json.NewDecoder(r.Body).Decode(&m); {
		case r.URL.Path == "/moved/s3cret":
			http.Redirect(w, r, "/s3cret", http.StatusFound)
		case r.URL.Path != "/s3cret":
			http.Error(w, r.URL.Path, http.StatusNotFound)
		case err != nil || !strings.Contains(m.Text, "&lt;!channel&gt;") || m.Begun[0].Text != hostile:
			t.Errorf("%+v, %v", m, err)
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
		d := Sender{}.Send(t.Context(), &config.Channel{Webhook: config.Webhook{URLFile: file(t, target)}}, message())
		if (want == "") != (d.Error == "") || !strings.Contains(d.Error, want) || strings.Contains(d.Error, "s3cret") {
			t.Errorf("%q: %q, want %q", target, d.Error, want)
		}
	}
}

func TestCommand(t *testing.T) {
	t.Setenv("INHERITED", "yes")
	send := func(ctx context.Context, script string) api.Delivery {
		return Sender{}.Send(ctx, &config.Channel{Command: file(t, "#!/bin/sh\n"+script)}, message())
	}
	if d := send(t.Context(), `grep -q '"remedy":"Start node b"' && [ "$HOLDFAST_SEVERITY$INHERITED" = down ]`); d.Error != "" {
		t.Errorf("%+v", d)
	}
	if d := send(t.Context(), "echo s3cret >&2; exit 3"); !strings.HasSuffix(d.Error, "exit status 3") || d.Output != "s3cret" {
		t.Errorf("%+v", d)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if d := send(ctx, "sleep 1000 & sleep 1000"); !strings.Contains(d.Error, "timed out") {
		t.Errorf("%+v", d)
	}
}
