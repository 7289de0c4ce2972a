package config

import (
	"cmp"
	"fmt"
	"net"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
)

// Channel is a destination for notifications. Exactly one of Mail, Webhook and Command is set.
// Readers and the witness see the configuration, so it only names the files that hold secrets.
type Channel struct {
	// Name is the name by which commands refer to the channel.
	Name string `json:"name" required:"true" check:"name"`
	// Severity is the least severity to send. An alert that falls below it counts as over.
	Severity string `json:"severity,omitempty" default:"attention" enum:"attention,reduced,at risk,down" flag:"severity severity"`
	// Mail sends notifications by SMTP.
	Mail Mail `json:"mail,omitzero"`
	// Webhook posts notifications as JSON.
	Webhook Webhook `json:"webhook,omitzero"`
	// Command is the absolute path of a program on the data nodes. It gets no arguments, and the
	// message as JSON on standard input. Only exit code 0 counts as success.
	Command string `json:"command,omitempty" flag:"command program"`
}

// Mail sends notifications by SMTP.
type Mail struct {
	// To are the recipients of mail.
	To []string `json:"to" required:"true" max:"32" check:"mail" flag:"to addresses"`
	// From is the sender of mail.
	From string `json:"from" required:"true" check:"mail" flag:"from address"`
	// Server is the mail server, with its port.
	Server string `json:"server" required:"true" flag:"server HOST:PORT"`
	// TLS is how mail is encrypted. The default is implicit for port 465, and otherwise starttls.
	TLS string `json:"tls,omitempty" enum:"starttls,implicit,none" flag:"tls mode"`
	// User is the login at the mail server, by PLAIN or LOGIN. It needs encryption.
	User string `json:"user,omitempty" check:"word" flag:"user name"`
	// PasswordFile is a file on each data node that holds the user's password on one line.
	PasswordFile string `json:"password_file,omitempty" flag:"password-file file"`
}

// Webhook posts notifications as JSON.
type Webhook struct {
	// URLFile is a file on each data node that holds the URL to post JSON to, which usually
	// contains a token. Only a 2xx response counts as success.
	URLFile string `json:"url_file" required:"true" flag:"webhook-file file"`
}

// Values of Mail.TLS.
const (
	TLSStart    = "starttls"
	TLSImplicit = "implicit"
	TLSNone     = "none"
)

// ChannelSeverities lists the values of Channel.Severity, least severe first.
var ChannelSeverities = declared[Channel]("severity").values

const maxChannelValue = 255 // bytes of an address, a user name or a path

// LeastSeverity returns Severity, or its default.
func (c *Channel) LeastSeverity() string { return cmp.Or(c.Severity, Default[Channel]().Severity) }

// IsZero reports whether no key is set.
func (m Mail) IsZero() bool {
	return len(m.To) == 0 && m.From+m.Server+m.TLS+m.User+m.PasswordFile == ""
}

// TLSMode returns TLS, or its default.
func (m Mail) TLSMode() string {
	if strings.HasSuffix(m.Server, ":465") {
		return cmp.Or(m.TLS, TLSImplicit)
	}
	return cmp.Or(m.TLS, TLSStart)
}

// Destination describes on one line where the channel sends to, with all its settings.
func (c *Channel) Destination() string {
	switch m := &c.Mail; {
	case c.Command != "":
		return "command " + c.Command
	case m.IsZero():
		return "webhook at the URL in " + c.Webhook.URLFile
	default:
		text := fmt.Sprintf("mail to %s from %s through %s (TLS: %s)", join(m.To), m.From, m.Server, m.TLSMode())
		if m.User != "" {
			text += " as " + m.User + " with the password in " + m.PasswordFile
		}
		return text
	}
}

func (c *Channel) summary() string { return c.Destination() + ", from severity " + c.LeastSeverity() }

// Equal reports whether c and o have the same settings.
func (c *Channel) Equal(o *Channel) bool { return equal(c, o) }

// Clone returns a copy that shares nothing with c.
func (c *Channel) Clone() Channel { return clone(*c) }

// UnmarshalJSON sets omitted fields to their defaults.
func (c *Channel) UnmarshalJSON(text []byte) error {
	type plain Channel
	return unmarshal(text, (*plain)(c))
}

func (d *decoder) channels(all []Channel) {
	names := map[string]string{}
	for i := range all {
		c, key := &all[i], fmt.Sprintf("notify[%d]", i)
		unique(d, names, key+".name", c.Name, "the name")
		kinds := slices.DeleteFunc([]string{"mail", "webhook", "command"}, func(kind string) bool { return !d.has(key + "." + kind) })
		switch {
		case d.bad[key]:
		case len(kinds) != 1:
			d.failAt(key, "a channel needs exactly one of mail, webhook and command")
		case kinds[0] == "mail":
			d.mail(&c.Mail, key+".mail")
		case kinds[0] == "webhook":
			d.nodeFile(key+".webhook.url_file", c.Webhook.URLFile, "a file that holds the URL")
		default:
			d.nodeFile(key+".command", c.Command, "a program, without arguments")
		}
	}
}

func (d *decoder) mail(m *Mail, key string) {
	if d.usable(key+".to") && len(m.To) == 0 {
		d.failAt(key+".to", "list at least one address")
	}
	if d.usable(key + ".server") {
		if host, port, err := net.SplitHostPort(m.Server); err != nil || !isWord(m.Server) || !validHost(host) || !validPort(port) {
			d.failAt(key+".server", "%q is not a host with a port, such as smtp.example.com:587", m.Server)
		}
	}
	if !d.has(key+".user") && !d.has(key+".password_file") {
		return
	}
	d.required(key + ".user")
	d.nodeFile(key+".password_file", m.PasswordFile, "a file that holds the password")
	if m.TLS == TLSNone {
		d.failAt(key+".tls", "the password would be sent unencrypted; use %s or %s", TLSStart, TLSImplicit)
	}
}

// nodeFile validates a required path. The message omits the value, which may be a misplaced secret.
func (d *decoder) nodeFile(key, name, what string) {
	if d.required(key) && d.usable(key) && (!path.IsAbs(name) || !isWord(name)) {
		d.failAt(key, "write the absolute path of %s", what)
	}
}

// isWord reports whether text is short and printable, and has no spaces.
func isWord(text string) bool {
	return text != "" && len(text) <= maxChannelValue && !strings.ContainsFunc(text, func(r rune) bool {
		return r == ' ' || r == unicode.ReplacementChar || !unicode.IsPrint(r)
	})
}

func (*Mail) hint(key string) string {
	if key == "password" {
		return "all users who can read the configuration would see it; put it in a file on each data node, and name that file in password_file"
	}
	return ""
}

func (*Webhook) hint(key string) string {
	if key == "url" {
		return "all users who can read the configuration would see its token; put the URL in a file on each data node, and name that file in url_file"
	}
	return ""
}

// NotifyDir returns the directory for the secrets and programs of channels, which is next to the
// node's configuration file.
func (l *Local) NotifyDir() string {
	file, err := filepath.Abs(cmp.Or(l.File(), DefaultLocalPath))
	if err != nil { // the working directory is gone
		file = DefaultLocalPath
	}
	return filepath.Join(filepath.Dir(file), "notify")
}

// CheckFiles returns an error if the channel names a file outside dir. Otherwise any user who may
// change the configuration could have a node mail out its keys, or run a shell.
func (c *Channel) CheckFiles(dir string) error {
	for _, name := range []string{c.Mail.PasswordFile, c.Webhook.URLFile, c.Command} {
		if name != "" && (filepath.Clean(name) != name || filepath.Dir(name) != dir) {
			return fmt.Errorf("channel %s can use only files in %s: put its secret or program there on each data node, or a symbolic link to it", c.Name, dir)
		}
	}
	return nil
}
