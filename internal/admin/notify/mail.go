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

// mail sends a message by SMTP. It returns a partialError if only some recipients were accepted.
func (s Sender) mail(ctx context.Context, cfg *config.Mail, password secret.Text, message *api.Notification) error {
	conn, err := platform.Dial(ctx, "tcp", cfg.Server)
	if err != nil {
		return err
	}
	defer conn.Close()

	// Package smtp takes no context, so only closing the connection can interrupt it.
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	client, err := s.greet(conn, cfg, password)
	if err != nil {
		return fmt.Errorf("%s: %w", cfg.Server, err)
	}
	if err := client.Mail(cfg.From); err != nil {
		return fmt.Errorf("%s refused the sender %s: %w", cfg.Server, cfg.From, err)
	}

	var refused []error
	for _, to := range cfg.To {
		if err := client.Rcpt(to); err != nil {
			refused = append(refused, fmt.Errorf("%s refused the recipient %s: %w", cfg.Server, to, err))
		}
	}
	if len(refused) == len(cfg.To) {
		return refused[0]
	}

	if err := sendLetter(client, cfg, message); err != nil {
		return fmt.Errorf("%s did not accept the message: %w", cfg.Server, err)
	}
	_ = client.Quit() // the server has accepted the message

	// One outdated address must neither silence the others nor flood them with retries.
	if len(refused) > 0 {
		return partialError{refused[0]}
	}
	return nil
}

// sendLetter transmits a message once the server has accepted its sender and recipients.
func sendLetter(client *smtp.Client, cfg *config.Mail, message *api.Notification) error {
	w, err := client.Data()
	if err != nil {
		return err
	}
	if _, err := w.Write(letter(cfg, message)); err != nil {
		return err
	}
	return w.Close()
}

// partialError means that some recipients got the message and others were refused.
type partialError struct{ error }

// greet starts an SMTP session, with the encryption and the login that cfg asks for.
func (s Sender) greet(conn net.Conn, cfg *config.Mail, password secret.Text) (*smtp.Client, error) {
	host, _, _ := net.SplitHostPort(cfg.Server) // the configuration was validated
	tlsConfig := &tls.Config{ServerName: host, RootCAs: s.roots}
	if cfg.TLSMode() == config.TLSImplicit {
		conn = tls.Client(conn, tlsConfig)
	}

	client, err := smtp.NewClient(conn, host)
	if err != nil {
		return nil, err
	}

	// Many servers refuse the default name, which is localhost.
	if name, err := os.Hostname(); err == nil {
		if err := client.Hello(name); err != nil {
			return nil, err
		}
	}

	if cfg.TLSMode() == config.TLSStart {
		if offered, _ := client.Extension("STARTTLS"); !offered {
			return nil, errors.New("the server does not offer STARTTLS; to send unencrypted mail, set tls to none")
		}
		if err := client.StartTLS(tlsConfig); err != nil {
			return nil, err
		}
	}

	if cfg.User == "" {
		return client, nil
	}
	auth := smtp.PlainAuth("" /* identity */, cfg.User, string(password), host)
	if _, mechanisms := client.Extension("AUTH"); !slices.Contains(strings.Fields(mechanisms), "PLAIN") {
		auth = &loginAuth{cfg.User, string(password)}
	}
	if err := client.Auth(auth); err != nil {
		return nil, fmt.Errorf("log in as %s: %w", cfg.User, err)
	}
	return client, nil
}

// loginAuth is the LOGIN mechanism, for servers such as Exchange that do not offer PLAIN. It holds
// the remaining answers.
type loginAuth []string

// Start implements smtp.Auth. LOGIN sends the password as it is, so it requires TLS.
func (*loginAuth) Start(server *smtp.ServerInfo) (string, []byte, error) {
	if !server.TLS {
		return "", nil, errors.New("the connection is not encrypted")
	}
	return "LOGIN", nil, nil
}

// Next implements smtp.Auth. It gives the next answer, whatever the server's prompt says.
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
func letter(cfg *config.Mail, message *api.Notification) []byte {
	// The encoder splits a long subject into several words. Each gets a line of its own.
	subject := mime.BEncoding.Encode("utf-8", message.Subject)
	subject = strings.ReplaceAll(subject, "?= =?utf-8?", "?=\r\n =?utf-8?")
	atDomain := cfg.From[strings.LastIndexByte(cfg.From, '@'):]
	headers := []struct{ name, value string }{
		{"From", cfg.From},
		{"To", strings.Join(cfg.To, ",\r\n ")},
		{"Subject", subject},
		{"Date", message.Time.Format(time.RFC1123Z)},
		{"Message-ID", "<" + rand.Text() + atDomain + ">"},
		{"Auto-Submitted", "auto-generated"}, // RFC 3834: no out-of-office replies
		{"MIME-Version", "1.0"},
		{"Content-Type", "text/plain; charset=utf-8"},
		{"Content-Transfer-Encoding", "quoted-printable"},
	}

	var buffer bytes.Buffer
	for _, header := range headers {
		buffer.WriteString(header.name + ": " + header.value + "\r\n")
	}
	buffer.WriteString("\r\n")

	body := quotedprintable.NewWriter(&buffer)
	_, _ = body.Write([]byte(message.Text)) // writing to a buffer cannot fail
	_ = body.Close()
	return buffer.Bytes()
}
