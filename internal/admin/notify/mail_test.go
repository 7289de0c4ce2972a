//go:build long

package notify

import (
	"bufio"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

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
	if err := exec.Command("/usr/bin/python3", "-c", "import aiosmtpd").Run(); err != nil {
		t.Fatalf("install the package python3-aiosmtpd: %v", err)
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
