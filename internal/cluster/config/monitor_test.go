package config

import (
	"net/netip"
	"testing"
)

// TestMonitors round-trips monitors from the command line through a file, as Validate does.
func TestMonitors(t *testing.T) {
	for _, tt := range []struct{ text, server, wrong string }{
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
		m, err := ParseMonitor(tt.text)
		if err == nil {
			g := NewGroup("web")
			g.Resources = []GroupResource{
				{Mount: MountResource{Device: "/dev/sdb", At: "/srv/web"}},
				{Address: Prefix(netip.MustParsePrefix("10.0.0.60/24"))},
			}
			g.Monitors = []Monitor{m}
			err = (&Spec{Groups: []GroupSpec{g}}).Validate()
		}

		if !errorMatches(err, tt.wrong) {
			t.Errorf("%s: %v, want %q", tt.text, err, tt.wrong)
		}
		if address, export := m.Server(); tt.server != "" && address+export != tt.server {
			t.Errorf("%s connects to %s%s, want %s", tt.text, address, export, tt.server)
		}
	}

	const file = "volumes: []\ngroups:\n- name: a\n  resources: [{systemd: a.service}]\n  monitors: [{port: 80}]\n"
	if s, err := ParseSpec("f", []byte(file)); err != nil || s.Groups[0].Monitors[0].Port != "80" {
		t.Errorf("a port that is a number: got %+v, %v; want port 80", s, err)
	}
}
