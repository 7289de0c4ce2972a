package config

import (
	"cmp"
	"fmt"
	"net"
	"net/mail"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
)

// Channel is a destination for notifications. Exactly one of Mail, Webhook and Command is set.
// Readers and the witness see the configuration, so it only names the files that hold secrets.
type Channel struct {
	Name string `yaml:"name" json:"name"`
	// Severity is the least severity of the alerts to send: attention (the default), reduced,
	// "at risk" or down.
	Severity string  `yaml:"severity" json:"severity,omitempty"`
	Mail     Mail    `yaml:"mail" json:"mail,omitzero"`
	Webhook  Webhook `yaml:"webhook" json:"webhook,omitzero"`
	// Command is the absolute path of a program on the data nodes. It gets no arguments.
	Command string `yaml:"command" json:"command,omitempty"`
}

// Mail sends notifications by SMTP.
type Mail struct {
	To   []string `yaml:"to" json:"to"`
	From string   `yaml:"from" json:"from"`
	// Server is the mail server, as HOST:PORT.
	Server string `yaml:"server" json:"server"`
	// TLS is starttls, implicit or none. The default is implicit for port 465, and otherwise
	// starttls.
	TLS  string `yaml:"tls" json:"tls,omitempty"`
	User string `yaml:"user" json:"user,omitempty"`
	// PasswordFile is a file on each data node that holds the user's password.
	PasswordFile string `yaml:"password_file" json:"password_file,omitempty"`
}

// Webhook posts notifications as JSON.
type Webhook struct {
	// URLFile is a file on each data node that holds the URL, which usually contains a token.
	URLFile string `yaml:"url_file" json:"url_file"`
}

// Values of Mail.TLS.
const (
	TLSStart    = "starttls"
	TLSImplicit = "implicit"
	TLSNone     = "none"
)

// ChannelSeverities lists the values of Channel.Severity, least severe first.
var ChannelSeverities = []string{"attention", "reduced", "at risk", "down"}

const (
	maxChannels     = 8
	maxRecipients   = 32
	maxChannelValue = 255 // bytes of an address, a user name or a path
)

// LeastSeverity returns Severity, or its default.
func (c *Channel) LeastSeverity() string { return cmp.Or(c.Severity, ChannelSeverities[0]) }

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

// Equal reports whether c and o have the same effect.
func (c *Channel) Equal(o *Channel) bool {
	return c.Name == o.Name && c.LeastSeverity() == o.LeastSeverity() && c.Destination() == o.Destination()
}

// Clone returns a copy that shares nothing with c.
func (c *Channel) Clone() Channel {
	d := *c
	d.Mail.To = slices.Clone(c.Mail.To)
	return d
}

func (d *decoder) channels(all []Channel) {
	if len(all) > maxChannels {
		d.failAt("notify", "at most %d channels are allowed", maxChannels)
	}
	names := map[string]string{}
	for i := range all {
		c, key := &all[i], fmt.Sprintf("notify[%d]", i)
		if d.required(key + ".name") {
			d.name(key+".name", c.Name)
			unique(d, names, key+".name", c.Name, "the name")
		}
		d.oneOf(key+".severity", c.Severity, ChannelSeverities...)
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
	if d.required(key+".to") && d.usable(key+".to") && (len(m.To) == 0 || len(m.To) > maxRecipients) {
		d.failAt(key+".to", "list 1 to %d addresses", maxRecipients)
	}
	for i, to := range m.To {
		d.mailAddress(fmt.Sprintf("%s.to[%d]", key, i), to)
	}
	if d.required(key + ".from") {
		d.mailAddress(key+".from", m.From)
	}
	if d.required(key+".server") && d.usable(key+".server") {
		if host, port, err := net.SplitHostPort(m.Server); err != nil || !isWord(m.Server) || !validHost(host) || !validPort(port) {
			d.failAt(key+".server", "%q is not a host with a port, such as smtp.example.com:587", m.Server)
		}
	}
	d.oneOf(key+".tls", m.TLS, TLSStart, TLSImplicit, TLSNone)
	if !d.has(key+".user") && !d.has(key+".password_file") {
		return
	}
	if d.required(key+".user") && d.usable(key+".user") && !isWord(m.User) {
		d.failAt(key+".user", "invalid user name %q", m.User)
	}
	d.nodeFile(key+".password_file", m.PasswordFile, "a file that holds the password")
	if m.TLS == TLSNone {
		d.failAt(key+".tls", "the password would be sent unencrypted; use %s or %s", TLSStart, TLSImplicit)
	}
}

func (d *decoder) mailAddress(key, text string) {
	if a, err := mail.ParseAddress(text); d.usable(key) && (err != nil || a.Address != text || !isWord(text)) {
		d.failAt(key, "%q is not a plain mail address, such as ops@example.com", text)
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

func (w *yamlWriter) channels(all []Channel) {
	if len(all) > 0 {
		w.WriteByte('\n')
		w.line(0, "notify:")
	}
	text := func(level int, key, value string) {
		if value != "" {
			w.line(level, "%s: %s", key, Quote(value))
		}
	}
	for i := range all {
		c := &all[i]
		w.line(1, "- name: %s", Quote(c.Name))
		text(2, "severity", c.Severity)
		if m := &c.Mail; !m.IsZero() {
			w.line(2, "mail:")
			w.line(3, "to: %s", flow(m.To))
			text(3, "from", m.From)
			text(3, "server", m.Server)
			text(3, "tls", m.TLS)
			text(3, "user", m.User)
			text(3, "password_file", m.PasswordFile)
		}
		if c.Webhook.URLFile != "" {
			w.line(2, "webhook:")
			text(3, "url_file", c.Webhook.URLFile)
		}
		text(2, "command", c.Command)
	}
}

func (d *differ) channels(old, next []Channel) {
	for _, p := range byName(old, next, func(c *Channel) string { return c.Name }) {
		switch key := "notify[" + p.name + "]"; {
		case p.next == nil:
			d.value(key, p.old.Destination(), "", "alerts will no longer be sent there")
		case p.old == nil:
			d.value(key, "", p.next.Destination(), "")
			d.value(key+".severity", "", p.next.LeastSeverity(), "")
		default:
			d.value(key, p.old.Destination(), p.next.Destination(), "")
			d.value(key+".severity", p.old.LeastSeverity(), p.next.LeastSeverity(), "")
		}
	}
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
