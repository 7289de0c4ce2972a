package notify

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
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

// smtpServer runs aiosmtpd. It prints its port, and then each mail as Python's parser sees it.
const smtpServer = `
import asyncio, email, email.policy, json, logging, ssl, sys
from aiosmtpd.smtp import SMTP, AuthResult
logging.disable()
mode, without, pem = sys.argv[1:]
tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
tls.load_cert_chain(pem)
class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"
    async def handle_DATA(self, server, session, envelope):
        m = email.message_from_bytes(envelope.content, policy=email.policy.default)
        print(json.dumps({"subject": m["subject"], "bcc": m["bcc"], "text": m.get_content(), "login": bool(session.authenticated)}), flush=True)
        return "250 OK"
def login(server, session, envelope, mechanism, data):
    return AuthResult(success=(data.login, data.password) == (b"nfs", b"s3cret"), handled=False)
async def main():
    server = await asyncio.get_running_loop().create_server(
        lambda: SMTP(Handler(), hostname="test", tls_context=tls if mode == "starttls" else None, authenticator=login,
                     auth_require_tls=mode != "implicit", auth_exclude_mechanism=[without]),
        "127.0.0.1", 0, ssl=tls if mode == "implicit" else None)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()
asyncio.run(main())
`

func TestMail(t *testing.T) {
	if os.Getenv("LAB_LONG") == "" {
		t.Skip("needs the package python3-aiosmtpd: set LAB_LONG=1")
	}
	web := httptest.NewTLSServer(nil) // only for its certificate
	web.Close()
	key, err := x509.MarshalPKCS8PrivateKey(web.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	chain := file(t, fmt.Sprintf("%s%s", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})))
	trusting := Sender{roots: x509.NewCertPool()}
	trusting.roots.AddCert(web.Certificate())
	for _, tt := range []struct {
		name, server, without, client, password, to string
		sender                                      Sender
		err                                         string
	}{
		{"STARTTLS and PLAIN", "starttls", "LOGIN", "", "s3cret", "ops", trusting, ""},
		{"TLS and LOGIN", "implicit", "PLAIN", "implicit", "s3cret", "ops", trusting, ""},
		{"a relay", "none", "", "none", "", "ops", trusting, ""},
		{"one recipient is gone", "none", "", "none", "", "gone", trusting, "no such user"},
		{"no downgrade", "none", "", "", "s3cret", "ops", trusting, "does not offer STARTTLS"},
		{"an unknown authority", "starttls", "", "", "s3cret", "ops", Sender{}, "certificate"},
		{"a wrong password", "starttls", "", "", "guess", "ops", trusting, "535"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			server := exec.CommandContext(t.Context(), "/usr/bin/python3", "-W", "ignore", "-c", smtpServer, tt.server, tt.without, chain)
			server.Stderr = os.Stderr
			pipe, err := server.StdoutPipe()
			if err == nil {
				err = server.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _, _ = io.Copy(io.Discard, pipe); _ = server.Wait() })
			out := bufio.NewReader(pipe)
			port, err := out.ReadString('\n')
			if err != nil {
				t.Fatal(err)
			}
			cfg := config.Mail{To: []string{tt.to + "@example.com", "b@example.com"}, From: "nfs@example.com", Server: "127.0.0.1:" + strings.TrimSpace(port), TLS: tt.client}
			if tt.password != "" {
				cfg.User, cfg.PasswordFile = "nfs", file(t, tt.password+"\n")
			}
			m := message()
			d := tt.sender.Send(t.Context(), &config.Channel{Mail: cfg}, m)
			if (tt.err == "") != (d.Error == "") || !strings.Contains(d.Error, tt.err) || d.Partial != (tt.to == "gone") {
				t.Fatalf("%+v, want %q", d, tt.err)
			}
			if d.Error != "" && !d.Partial {
				return
			}
			var got struct {
				Subject, Bcc, Text string
				Login              bool
			}
			err = json.NewDecoder(out).Decode(&got)
			if err != nil || got.Subject != m.Subject || got.Bcc != "" || strings.ReplaceAll(got.Text, "\r", "") != m.Text || got.Login != (tt.password != "") {
				t.Errorf("received %+v, %v\nsent %+v", got, err, m)
			}
		})
	}
}
