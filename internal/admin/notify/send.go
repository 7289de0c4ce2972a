package notify

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/secret"
	"holdfast/internal/cluster/config"
)

const (
	// SendTimeout limits one delivery.
	SendTimeout = api.DeliveryTimeout
	// maxSecret limits the file of a password or URL, and maxOutput what is kept of a command's
	// output and of an error.
	maxSecret, maxOutput = 8 << 10, 500
	// maxChatText is below Mattermost's limit, which is lower than Slack's.
	maxChatText = 15_000
)

// Sender delivers messages from this machine. The zero value trusts the system's authorities.
type Sender struct {
	roots *x509.CertPool
}

// Send delivers a message. The result's Error contains none of the channel's secrets.
func (s Sender) Send(ctx context.Context, ch *config.Channel, m *api.Notification) api.Delivery {
	ctx, cancel := context.WithTimeout(ctx, SendTimeout)
	defer cancel()
	d := api.Delivery{Channel: ch.Name}
	credential, err := readSecret(ch)
	switch {
	case err != nil:
	case ch.Command != "":
		d.Output, err = runCommand(ctx, ch.Command, m)
	case ch.Mail.IsZero():
		err = s.post(ctx, credential, m)
	default:
		err = s.mail(ctx, &ch.Mail, credential, m)
	}
	if err == nil {
		return d
	}
	_, d.Partial = errors.AsType[partialError](err)
	d.Error = err.Error()
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		d.Error = fmt.Sprintf("timed out after %v: %v", SendTimeout, err)
	}
	for _, part := range partsOf(credential) {
		d.Error = strings.ReplaceAll(d.Error, part, secret.Hidden)
	}
	d.Error = shorten(api.Printable(d.Error), maxOutput)
	return d
}

// Secrets returns the secrets that this machine holds for a channel.
func Secrets(ch *config.Channel) []string {
	credential, _ := readSecret(ch) // what cannot be read cannot leak
	return partsOf(credential)
}

// partsOf returns a secret and, if it is a URL, the parts that may hold a token.
func partsOf(credential secret.Text) []string {
	if credential == "" {
		return nil
	}
	parts := []string{string(credential)}
	if u, err := url.Parse(string(credential)); err == nil && u.Host != "" {
		password, _ := u.User.Password()
		for _, part := range []string{u.EscapedPath(), u.RawQuery, password} {
			if len(part) > 1 {
				parts = append(parts, part)
			}
		}
	}
	return parts
}

// readSecret returns the channel's password or URL, or "" if it has none.
func readSecret(ch *config.Channel) (secret.Text, error) {
	name := ch.Mail.PasswordFile + ch.Webhook.URLFile
	if name == "" {
		return "", nil
	}
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO must not block
	if err != nil {
		return "", fmt.Errorf("%w; the node's user must be able to read this file on every data node", err)
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file", name)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxSecret+1))
	if err != nil {
		return "", err
	}
	line := strings.TrimRight(string(b), "\r\n")
	if line == "" || len(b) > maxSecret || strings.ContainsAny(line, "\r\n") {
		return "", fmt.Errorf("%s must contain exactly one line", name)
	}
	return secret.Text(line), nil
}

// chatEscapes keeps names from forming links or mentions in Slack and its relatives.
var chatEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "@", "@\u200b", "](", "]\u200b(")

func (s Sender) post(ctx context.Context, target secret.Text, m *api.Notification) error {
	chat := *m
	chat.Text = shorten(chatEscapes.Replace("["+m.Cluster+"] "+m.Text), maxChatText)
	body, err := json.Marshal(chat)
	if err != nil {
		return fmt.Errorf("encode the message: %w", err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSpace(string(target)), bytes.NewReader(body))
	if err != nil || req.URL.Host == "" || (req.URL.Scheme != "https" && req.URL.Scheme != "http") {
		return errors.New("the webhook's file must contain a URL that starts with https:// or http://")
	}
	req.Header.Set("Content-Type", "application/json")
	client := http.Client{
		Transport: &http.Transport{DialContext: platform.Dial, Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: s.roots}, DisableKeepAlives: true},
		// Following a redirect would turn the request into a GET, whose success means nothing.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	resp, err := client.Do(req)
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		err = withURL.Err
	}
	if err != nil {
		// Some services have the token in the host name.
		return errors.New(strings.ReplaceAll(err.Error(), req.URL.Hostname(), "[webhook]"))
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("the webhook responded with %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}

// runCommand passes the message in the environment and on standard input, so that no shell ever
// interprets it. It returns the output of a command that fails.
func runCommand(ctx context.Context, program string, m *api.Notification) (string, error) {
	body, err := json.Marshal(m)
	if err != nil {
		return "", fmt.Errorf("encode the message: %w", err)
	}
	const maxVariable = 100_000 // Linux allows 128 KiB
	cmd := platform.Command(ctx, program)
	cmd.Dir = "/"
	cmd.Env = []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8",
		"HOLDFAST_CLUSTER=" + m.Cluster, "HOLDFAST_SEVERITY=" + string(m.Verdict.Severity),
		"HOLDFAST_SUBJECT=" + m.Subject, "HOLDFAST_TEXT=" + shorten(m.Text, maxVariable),
	}
	var out head
	cmd.Stdin = bytes.NewReader(append(body, '\n'))
	cmd.Stdout = &out
	cmd.Stderr = &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // a child in the background may keep the pipes open
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return api.Printable(strings.Join(strings.Fields(string(out)), " ")), fmt.Errorf("%s: %w", program, err)
	}
	return "", nil
}

// head keeps the first maxOutput bytes that are written to it.
type head []byte

func (h *head) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), maxOutput-len(*h))]...)
	return len(p), nil
}
