package config

import "testing"

func TestChannels(t *testing.T) {
	const mail = `mail: {to: [a@x.org], from: b@x.org, server: "x.org:587"`
	for keys, want := range map[string]string{
		mail + `, user: u, password_file: /p}, severity: at risk`: "",
		`webhook: {url_file: /u}`:                                 "",
		`command: /bin/page`:                                      "",
		`severity: down`:                                          "exactly one of",
		`command: /a, webhook: {url_file: /u}`:                    "exactly one of",
		`command: /bin/page --token x`:                            "without arguments",
		`command: /a, severity: ok`:                               "unknown value",
		`webhook: {url: "https://x.org/token"}`:                   "name that file in url_file",
		mail + `, password: x}`:                                   "name that file in password_file",
		mail + `, user: u}`:                                       "password_file",
		mail + `, user: u, password_file: /p, tls: none}`:         "unencrypted",
		`mail: {to: ["a@x.org\r\nBcc: c@x.org"], from: b@x.org}`:  "not a plain mail address",
	} {
		s, err := ParseSpec("f", []byte("volumes: []\nnotify: [{name: n, "+keys+"}]"))
		if err == nil {
			err = s.Validate()
			if changes := Diff(s, &Spec{}); len(changes) != 1 || changes[0].Danger == "" {
				t.Errorf("removing %s: got %v, want one change with a warning", keys, changes)
			}
		}
		if !errorMatches(err, want) {
			t.Errorf("%s: %v, want %q", keys, err, want)
		}
	}
}

func TestChannelFiles(t *testing.T) {
	dir := new(Local).NotifyDir()
	for name, allowed := range map[string]bool{
		"/etc/holdfast/notify/page":            true,
		"/bin/sh":                              false,
		"/etc/holdfast/web.key":                false,
		"/etc/holdfast/notify/link/../web.key": false,
		"/etc/holdfast/notify/..":              false,
	} {
		for _, c := range []Channel{
			{Command: name},
			{Mail: Mail{PasswordFile: name}},
			{Webhook: Webhook{URLFile: name}},
		} {
			if err := c.CheckFiles(dir); (err == nil) != allowed {
				t.Errorf("%+v: got %v, want allowed=%v", c, err, allowed)
			}
		}
	}
}
