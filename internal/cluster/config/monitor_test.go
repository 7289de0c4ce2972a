package config

import (
	"net/netip"
	"strings"
	"testing"
)

// TestMonitors round-trips monitors from the command line through a file, as Validate does.
func TestMonitors(t *testing.T) {
	for _, c := range []struct{ text, server, wrong string }{
		{text: "always every=5s timeout=1m write /mnt/nas/a b"},
		{text: "write /srv/web/monitor"},
		{text: "process /run/app.pid"},
		{text: "command test every=1 = 'always: {}'"},
		{text: "port 80", server: "localhost:80"},
		{text: "port [fd00::1]:80", server: "[fd00::1]:80"},
		{text: "nfs nas", server: "nas:2049"},
		{text: "nfs [fd00::1]:/a", server: "[fd00::1]:2049/a"},
		{text: "nfs nas:12049:/a", server: "nas:12049/a"},
		{text: "always", wrong: "specify the monitor type"},
		{text: "port", wrong: "specify the monitor type"},
		{text: "port 70000", wrong: "invalid server"},
		{text: "nfs nas/a", wrong: "invalid server"},
		{text: "write monitor", wrong: "not an absolute file path"},
		{text: "every=1ms port 80", wrong: "too small"},
		{text: "always write /srv/web/monitor", wrong: "never start"},
		{text: "always port 10.0.0.60:80", wrong: "never start"},
	} {
		m, err := ParseMonitor(c.text)
		if err == nil {
			g := NewGroup("web")
			g.Resources = []GroupResource{{Mount: MountResource{Device: "/dev/sdb", At: "/srv/web"}}, {Address: Prefix(netip.MustParsePrefix("10.0.0.60/24"))}}
			g.Monitors = []Monitor{m}
			err = (&Spec{Groups: []GroupSpec{g}}).Validate()
		}
		if (err != nil) != (c.wrong != "") || (err != nil && !strings.Contains(err.Error(), c.wrong)) {
			t.Errorf("%s: %v, want %q", c.text, err, c.wrong)
		}
		if address, export := m.Server(); c.server != "" && address+export != c.server {
			t.Errorf("%s connects to %s%s", c.text, address, export)
		}
	}
	const file = "volumes: []\ngroups:\n- name: a\n  resources: [{systemd: a.service}]\n  monitors: [{port: 80}]\n"
	if s, err := ParseSpec("f", []byte(file)); err != nil || s.Groups[0].Monitors[0].Port != "80" {
		t.Errorf("a port that is a number: %+v, %v", s, err)
	}
}
