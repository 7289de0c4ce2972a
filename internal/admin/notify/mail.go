package notify

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/smtp"
	"os"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/secret"
	"holdfast/internal/cluster/config"
)

func (s Sender) mail(ctx context.Context, cfg *config.Mail, password secret.Text, m *api.Notification) error {
	conn, err := platform.Dial(ctx, "tcp", cfg.Server)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	c, err := s.greet(conn, cfg, password)
	if err != nil {
		return fmt.Errorf("%s: %w", cfg.Server, err)
	}
	if err := c.Mail(cfg.From); err != nil {
		return fmt.Errorf("%s refused the sender %s: %w", cfg.Server, cfg.From, err)
	}
	var refused []error
	for _, to := range cfg.To {
		if err := c.Rcpt(to); err != nil {
			refused = append(refused, fmt.Errorf("%s refused the recipient %s: %w", cfg.Server, to, err))
		}
	}
	if len(refused) == len(cfg.To) {
		return refused[0]
	}
	w, err := c.Data()
	if err == nil {
		_, err = w.Write(letter(cfg, m))
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		return fmt.Errorf("%s did not accept the message: %w", cfg.Server, err)
	}
	_ = c.Quit() // the server has accepted the message
	// One outdated address must neither silence the others nor flood them with retries.
	if len(refused) > 0 {
		return partialError{refused[0]}
	}
	return nil
}

// partialError means that some recipients got the message and others were refused.
type partialError struct{ error }

// greet starts an SMTP session, with the encryption and the login that cfg asks for.
func (s Sender) greet(conn net.Conn, cfg *config.Mail, password secret.Text) (*smtp.Client, error) {
	host, _, _ := net.SplitHostPort(cfg.Server) // the configuration was validated
	secure := &tls.Config{ServerName: host, RootCAs: s.roots}
	if cfg.TLSMode() == config.TLSImplicit {
		conn = tls.Client(conn, secure)
	}
	c, err := smtp.NewClient(conn, host)
	if err != nil {
		return nil, err
	}
	if name, err := os.Hostname(); err == nil { // many servers refuse the default, localhost
		if err := c.Hello(name); err != nil {
			return nil, err
		}
	}
	if cfg.TLSMode() == config.TLSStart {
		if offered, _ := c.Extension("STARTTLS"); !offered {
			return nil, errors.New("the server does not offer STARTTLS; to send unencrypted mail, set tls to none")
		}
		if err := c.StartTLS(secure); err != nil {
			return nil, err
		}
	}
	if cfg.User == "" {
		return c, nil
	}
	auth := smtp.PlainAuth("", cfg.User, string(password), host)
	if _, offered := c.Extension("AUTH"); !slices.Contains(strings.Fields(offered), "PLAIN") {
		auth = &loginAuth{cfg.User, string(password)}
	}
	if err := c.Auth(auth); err != nil {
		return nil, fmt.Errorf("log in as %s: %w", cfg.User, err)
	}
	return c, nil
}

// loginAuth is the LOGIN mechanism, for servers such as Exchange that do not offer PLAIN. It holds
// the remaining answers.
type loginAuth []string

func (*loginAuth) Start(server *smtp.ServerInfo) (string, []byte, error) {
	if !server.TLS {
		return "", nil, errors.New("the connection is not encrypted")
	}
	return "LOGIN", nil, nil
}

func (a *loginAuth) Next(_ []byte, more bool) ([]byte, error) {
	if !more {
		return nil, nil
	}
	if len(*a) == 0 {
		return nil, errors.New("the server asks for more than a name and a password")
	}
	answer := (*a)[0]
	*a = (*a)[1:]
	return []byte(answer), nil
}

// letter formats a message as in RFC 5322.
func letter(cfg *config.Mail, m *api.Notification) []byte {
	var b bytes.Buffer
	for _, h := range [][2]string{
		{"From", cfg.From},
		{"To", strings.Join(cfg.To, ",\r\n ")},
		{"Subject", strings.ReplaceAll(mime.BEncoding.Encode("utf-8", m.Subject), "?= =?utf-8?", "?=\r\n =?utf-8?")},
		{"Date", m.Time.Format(time.RFC1123Z)},
		{"Message-ID", "<" + rand.Text() + cfg.From[strings.LastIndexByte(cfg.From, '@'):] + ">"},
		{"Auto-Submitted", "auto-generated"}, // RFC 3834: no out-of-office replies
		{"MIME-Version", "1.0"},
		{"Content-Type", "text/plain; charset=utf-8"},
		{"Content-Transfer-Encoding", "quoted-printable"},
	} {
		b.WriteString(h[0] + ": " + h[1] + "\r\n")
	}
	b.WriteString("\r\n")
	body := quotedprintable.NewWriter(&b)
	_, _ = body.Write([]byte(m.Text)) // writing to a buffer cannot fail
	_ = body.Close()
	return b.Bytes()
}
