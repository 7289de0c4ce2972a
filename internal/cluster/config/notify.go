package config

import (
	"cmp"
	"fmt"
	"net"
	"path"
	"path/filepath"
	"strings"
	"unicode"
)

// Channel is a destination for notifications. Exactly one of Mail, Webhook and Command is set.
// Readers and the witness see the configuration, so it only names its secrets.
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
	// PasswordFile is a stored secret (secret:NAME) or a file on each data node that holds the
	// user's password on one line.
	PasswordFile string `json:"password_file,omitempty" flag:"password-file file" stored:"mail-password"`
}

// Webhook posts notifications as JSON.
type Webhook struct {
	// URLFile is a stored secret (secret:NAME) or a file on each data node that holds the URL to
	// post JSON to, which usually contains a token. Only a 2xx response counts as success.
	URLFile string `json:"url_file" required:"true" flag:"webhook-file file" stored:"webhook-url"`
}

// Values of Mail.TLS.
const (
	TLSStart    = "starttls"
	TLSImplicit = "implicit"
	TLSNone     = "none"
)

// ChannelSeverities lists the values of Channel.Severity, least severe first.
var ChannelSeverities = declared[Channel]("severity").enumValues

const maxWordBytes = 255 // bytes of an address, a user name or a path

// LeastSeverity returns Severity, or its default.
func (c *Channel) LeastSeverity() string { return cmp.Or(c.Severity, Default[Channel]().Severity) }

// IsZero reports whether no key is set.
func (m Mail) IsZero() bool {
	return len(m.To) == 0 && m.From+m.Server+m.TLS+m.User+m.PasswordFile == ""
}

// TLSMode returns TLS, or its default.
func (m Mail) TLSMode() string {
	// Port 465 is for mail submission with TLS from the first byte (RFC 8314 section 3.3).
	if strings.HasSuffix(m.Server, ":465") {
		return cmp.Or(m.TLS, TLSImplicit)
	}
	return cmp.Or(m.TLS, TLSStart)
}

// Destination describes on one line where the channel sends to, with all its settings.
func (c *Channel) Destination() string {
	if c.Command != "" {
		return "command " + c.Command
	}
	if c.Mail.IsZero() {
		return "webhook at the URL in " + c.Webhook.URLFile
	}

	mail := &c.Mail
	text := fmt.Sprintf("mail to %s from %s through %s (TLS: %s)",
		join(mail.To), mail.From, mail.Server, mail.TLSMode())
	if mail.User != "" {
		text += " as " + mail.User + " with the password in " + mail.PasswordFile
	}
	return text
}

// summary implements summarizer.
func (c *Channel) summary() string { return c.Destination() + ", from severity " + c.LeastSeverity() }

// Equal reports whether c and o have the same settings.
func (c *Channel) Equal(o *Channel) bool { return equal(c, o) }

// Clone returns a copy that shares nothing with c.
func (c *Channel) Clone() Channel { return clone(*c) }

// UnmarshalJSON sets omitted fields to their defaults.
func (c *Channel) UnmarshalJSON(text []byte) error {
	type plain Channel // lacks this method, which would otherwise call itself
	return unmarshal(text, (*plain)(c))
}

// checkChannels checks that each channel has a name of its own and one valid destination.
func (d *decoder) checkChannels(all []Channel) {
	names := map[string]string{}
	for i := range all {
		channel := &all[i]
		key := fmt.Sprintf("notify[%d]", i)
		checkUnique(d, names, key+".name", channel.Name, "the name")
		if d.hasError[key] {
			continue
		}

		var kinds []string
		for _, kind := range []string{"mail", "webhook", "command"} {
			if d.has(key + "." + kind) {
				kinds = append(kinds, kind)
			}
		}

		switch {
		case len(kinds) != 1:
			d.failAt(key, "a channel needs exactly one of mail, webhook and command")
		case kinds[0] == "mail":
			d.checkMail(&channel.Mail, key+".mail")
		case kinds[0] == "webhook":
			d.checkChannelSecret(key+".webhook.url_file", channel.Webhook.URLFile, "a file that holds the URL")
		default:
			d.checkNodeFile(key+".command", channel.Command, "a program, without arguments")
		}
	}
}

// checkMail validates the recipients, the server and the optional login of a mail channel.
func (d *decoder) checkMail(mail *Mail, key string) {
	if d.usable(key+".to") && len(mail.To) == 0 {
		d.failAt(key+".to", "list at least one address")
	}

	if d.usable(key + ".server") {
		host, port, err := net.SplitHostPort(mail.Server)
		isHostAndPort := err == nil && validHost(host) && validPort(port)
		if !isHostAndPort || !isWord(mail.Server) {
			d.failAt(key+".server", "%q is not a host with a port, such as smtp.example.com:587", mail.Server)
		}
	}

	wantsLogin := d.has(key+".user") || d.has(key+".password_file")
	if !wantsLogin {
		return
	}

	d.checkRequired(key + ".user")
	d.checkChannelSecret(key+".password_file", mail.PasswordFile, "a file that holds the password")
	if mail.TLS == TLSNone {
		d.failAt(key+".tls", "the password would be sent unencrypted; use %s or %s", TLSStart, TLSImplicit)
	}
}

// checkChannelSecret is like checkNodeFile, but also accepts a stored secret.
func (d *decoder) checkChannelSecret(key, file, what string) {
	name, stored := StoredName(file)
	if !stored || !isWord(name) || strings.Contains(name, "/") {
		d.checkNodeFile(key, file, what+", or secret:NAME for a stored secret")
	}
}

// checkNodeFile validates the required path of a file on the data nodes. what describes that file
// in the message, which omits the value because it may be a misplaced secret.
func (d *decoder) checkNodeFile(key, name, what string) {
	present := d.checkRequired(key)
	if !present || !d.usable(key) {
		return
	}
	if !path.IsAbs(name) || !isWord(name) {
		d.failAt(key, "write the absolute path of %s", what)
	}
}

// isWord reports whether text is short and printable, and has no spaces.
func isWord(text string) bool {
	invalid := func(r rune) bool { return r == ' ' || r == unicode.ReplacementChar || !unicode.IsPrint(r) }
	return text != "" && len(text) <= maxWordBytes && !strings.ContainsFunc(text, invalid)
}

// hint implements hinter.
func (*Mail) hint(key string) string {
	if key == "password" {
		return "all users who can read the configuration would see it; put it in a file on each data node, " +
			"and name that file in password_file" + storeHint
	}
	return ""
}

// hint implements hinter.
func (*Webhook) hint(key string) string {
	if key == "url" {
		return "all users who can read the configuration would see its token; " +
			"put the URL in a file on each data node, and name that file in url_file" + storeHint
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
	files := []string{c.Command}
	for _, file := range []string{c.Mail.PasswordFile, c.Webhook.URLFile} {
		if _, stored := StoredName(file); !stored {
			files = append(files, file)
		}
	}

	for _, name := range files {
		inDir := filepath.Clean(name) == name && filepath.Dir(name) == dir
		if name != "" && !inDir {
			return fmt.Errorf("channel %s can use only files in %s: put its secret or program there on each data "+
				"node, or a symbolic link to it", c.Name, dir)
		}
	}
	return nil
}
