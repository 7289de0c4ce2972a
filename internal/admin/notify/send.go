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
	// Stored opens the secrets that the cluster stores. If it is nil, only files can be used.
	Stored config.SecretSource

	roots *x509.CertPool
}

// Send delivers a message. The result's Error contains none of the channel's secrets.
func (s Sender) Send(ctx context.Context, channel *config.Channel, message *api.Notification) api.Delivery {
	ctx, cancel := context.WithTimeout(ctx, SendTimeout)
	defer cancel()

	delivery := api.Delivery{Channel: channel.Name}
	credential, err := s.readSecret(channel)
	if err == nil {
		delivery.Output, err = s.deliver(ctx, channel, credential, message)
	}
	if err == nil {
		return delivery
	}

	_, delivery.Partial = errors.AsType[partialError](err)
	delivery.Error = err.Error()
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		delivery.Error = fmt.Sprintf("timed out after %v: %v", SendTimeout, err)
	}

	for _, part := range secretParts(credential) {
		delivery.Error = strings.ReplaceAll(delivery.Error, part, secret.Hidden)
	}
	delivery.Error = shorten(api.Printable(delivery.Error), maxOutput)
	return delivery
}

// deliver sends a message by command, webhook or mail, whichever the channel has. credential is the
// webhook's URL or the mail password. output is that of a command that fails.
func (s Sender) deliver(
	ctx context.Context, channel *config.Channel, credential secret.Text, message *api.Notification,
) (output string, err error) {
	switch {
	case channel.Command != "":
		return runCommand(ctx, channel.Command, message)
	case channel.Mail.IsZero():
		return "", s.post(ctx, credential, message)
	default:
		return "", s.mail(ctx, &channel.Mail, credential, message)
	}
}

// Secrets returns the secrets that this machine holds for a channel.
func (s Sender) Secrets(channel *config.Channel) []string {
	credential, _ := s.readSecret(channel) // what cannot be read cannot leak
	return secretParts(credential)
}

// secretParts returns a secret and, if it is a URL, the parts that may hold a token.
func secretParts(credential secret.Text) []string {
	if credential == "" {
		return nil
	}

	parts := []string{string(credential)}
	if parsed, err := url.Parse(string(credential)); err == nil && parsed.Host != "" {
		password, _ := parsed.User.Password()
		for _, part := range []string{parsed.EscapedPath(), parsed.RawQuery, password} {
			// A path of just "/" is no secret, and hiding it would garble other text.
			if len(part) > 1 {
				parts = append(parts, part)
			}
		}
	}
	return parts
}

// readSecret returns the channel's password or URL, or "" if it has none.
func (s Sender) readSecret(channel *config.Channel) (secret.Text, error) {
	name := channel.Mail.PasswordFile + channel.Webhook.URLFile // at most one is set
	if name == "" {
		return "", nil
	}

	if stored, ok := config.StoredName(name); ok && s.Stored != nil {
		kind := config.MailPassword
		if channel.Mail.IsZero() {
			kind = config.WebhookURL
		}
		content, err := s.Stored(stored, kind)
		if err != nil {
			return "", err
		}
		return onlyLine(name, string(content))
	}

	file, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO must not block
	if err != nil {
		return "", fmt.Errorf("%w; the node's user must be able to read this file on every data node", err)
	}
	defer file.Close()
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file", name)
	}

	// The extra byte reveals a file that is too long.
	content, err := io.ReadAll(io.LimitReader(file, maxSecret+1))
	if err != nil {
		return "", err
	}
	return onlyLine(name, string(content))
}

// CheckSecret returns an error if content cannot be a channel's secret of the given kind.
func CheckSecret(kind config.SecretKind, content string) error {
	line, err := onlyLine("the value", content)
	if err != nil || kind != config.WebhookURL {
		return err
	}

	parsed, err := url.Parse(strings.TrimSpace(string(line)))
	if err != nil || !isWebURL(parsed) {
		return errors.New("the value must be a URL that starts with https:// or http://")
	}
	return nil
}

// onlyLine returns content without its line ending. name describes it in the error.
func onlyLine(name, content string) (secret.Text, error) {
	line := strings.TrimRight(content, "\r\n")
	if line == "" || len(content) > maxSecret || strings.ContainsAny(line, "\r\n") {
		return "", fmt.Errorf("%s must contain exactly one line", name)
	}
	return secret.Text(line), nil
}

// chatEscapes keeps names from forming links or mentions in Slack and its relatives.
var chatEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "@", "@\u200b", "](", "]\u200b(")

// post sends a message as JSON to a webhook. Its errors do not quote the URL, which is a secret.
func (s Sender) post(ctx context.Context, target secret.Text, message *api.Notification) error {
	chat := *message
	chat.Text = shorten(chatEscapes.Replace("["+message.Cluster+"] "+message.Text), maxChatText)
	body, err := json.Marshal(chat)
	if err != nil {
		return fmt.Errorf("encode the message: %w", err)
	}

	endpoint := strings.TrimSpace(string(target))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint, bytes.NewReader(body))
	if err != nil || !isWebURL(req.URL) {
		return errors.New("the webhook's file must contain a URL that starts with https:// or http://")
	}
	req.Header.Set("Content-Type", "application/json")

	client := http.Client{
		Transport: &http.Transport{
			DialContext:       platform.Dial,
			Proxy:             http.ProxyFromEnvironment,
			TLSClientConfig:   &tls.Config{RootCAs: s.roots},
			DisableKeepAlives: true,
		},
		// Following a redirect would turn the request into a GET, whose success means nothing.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	resp, err := client.Do(req)
	// A *url.Error quotes the URL, so only its cause is kept.
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		err = withURL.Err
	}
	if err != nil {
		// Some services have the token in the host name.
		return errors.New(strings.ReplaceAll(err.Error(), req.URL.Hostname(), "[webhook]"))
	}
	defer resp.Body.Close()

	succeeded := resp.StatusCode >= http.StatusOK && resp.StatusCode < http.StatusMultipleChoices
	if !succeeded {
		return fmt.Errorf("the webhook responded with %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}

// isWebURL reports whether u is an HTTP or HTTPS URL with a host.
func isWebURL(u *url.URL) bool {
	knownScheme := u.Scheme == "https" || u.Scheme == "http"
	return knownScheme && u.Host != ""
}

// runCommand passes the message in the environment and on standard input, so that no shell ever
// interprets it. It returns the output of a command that fails.
func runCommand(ctx context.Context, program string, message *api.Notification) (string, error) {
	body, err := json.Marshal(message)
	if err != nil {
		return "", fmt.Errorf("encode the message: %w", err)
	}

	const maxVariable = 100_000 // Linux allows 128 KiB
	cmd := platform.Command(ctx, program)
	cmd.Dir = "/"
	cmd.Env = []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"LANG=C.UTF-8",
		"HOLDFAST_CLUSTER=" + message.Cluster,
		"HOLDFAST_SEVERITY=" + string(message.Verdict.Severity),
		"HOLDFAST_SUBJECT=" + message.Subject,
		"HOLDFAST_TEXT=" + shorten(message.Text, maxVariable),
	}

	var out head
	cmd.Stdin = bytes.NewReader(append(body, '\n'))
	cmd.Stdout = &out
	cmd.Stderr = &out

	// The command gets its own process group, so that a timeout kills its children too.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // a child in the background may keep the pipes open

	// ErrWaitDelay means that the command itself has succeeded.
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		oneLine := strings.Join(strings.Fields(string(out)), " ")
		return api.Printable(oneLine), fmt.Errorf("%s: %w", program, err)
	}
	return "", nil
}

// head keeps the first maxOutput bytes that are written to it.
type head []byte

func (h *head) Write(p []byte) (int, error) {
	room := maxOutput - len(*h)
	*h = append(*h, p[:min(len(p), room)]...)
	return len(p), nil
}
