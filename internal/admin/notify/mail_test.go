//go:build long

package notify

import (
	"bufio"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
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
        mail = {"subject": m["subject"], "bcc": m["bcc"], "text": m.get_content(), "login": bool(session.authenticated)}
        print(json.dumps(mail), flush=True)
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
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	certificatePEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})
	chain := file(t, string(keyPEM)+string(certificatePEM))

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
			server := exec.CommandContext(t.Context(), "/usr/bin/python3", "-W", "ignore", "-c", smtpServer, tt.server,
				tt.without, chain)
			server.Stderr = os.Stderr
			pipe, err := server.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := server.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				_, _ = io.Copy(io.Discard, pipe)
				_ = server.Wait()
			})

			out := bufio.NewReader(pipe)
			port, err := out.ReadString('\n')
			if err != nil {
				t.Fatal(err)
			}

			cfg := config.Mail{
				To:     []string{tt.to + "@example.com", "b@example.com"},
				From:   "nfs@example.com",
				Server: "127.0.0.1:" + strings.TrimSpace(port),
				TLS:    tt.client,
			}
			if tt.password != "" {
				cfg.User = "nfs"
				cfg.PasswordFile = file(t, tt.password+"\n")
			}

			sent := message()
			delivery := tt.sender.Send(t.Context(), &config.Channel{Mail: cfg}, sent)
			wantPartial := tt.to == "gone"
			errorMatches := (tt.err == "") == (delivery.Error == "") && strings.Contains(delivery.Error, tt.err)
			if !errorMatches || delivery.Partial != wantPartial {
				t.Fatalf("Send: got %+v, want the error %q and partial: %v", delivery, tt.err, wantPartial)
			}
			if delivery.Error != "" && !delivery.Partial {
				return
			}

			var got struct {
				Subject, Bcc, Text string
				Login              bool
			}
			err = json.NewDecoder(out).Decode(&got)
			wantLogin := tt.password != ""
			intact := got.Subject == sent.Subject && got.Bcc == "" &&
				strings.ReplaceAll(got.Text, "\r", "") == sent.Text
			if err != nil || !intact || got.Login != wantLogin {
				t.Errorf("received %+v, %v\nwant no Bcc, login: %v, and the subject and text of %+v",
					got, err, wantLogin, sent)
			}
		})
	}
}
