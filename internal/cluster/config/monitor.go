package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Monitor is a check of what a failover group is for, beside those of its resources. Exactly one of
// the kinds is given.
type Monitor struct {
	// Write is a file of one byte, which is written and made durable.
	Write string `yaml:"write" json:"write,omitempty"`
	// Process is the name of one, or the path of a file with its number.
	Process string `yaml:"process" json:"process,omitempty"`
	// Port takes TCP connections: [HOST:]PORT.
	Port string `yaml:"port" json:"port,omitempty"`
	// NFS is a server that answers: HOST[:PORT][:/EXPORT].
	NFS string `yaml:"nfs" json:"nfs,omitempty"`
	// Command is run by /bin/sh, and ends with 0.
	Command string `yaml:"command" json:"command,omitempty"`
	// Always: it checks what the group needs rather than what it does. So it runs on all nodes of
	// the group, which starts only where it succeeds.
	Always bool `yaml:"always" json:"always,omitempty"`
	// Every is how often it runs; 0 is DefaultResourceEvery.
	Every Duration `yaml:"every" json:"every,omitempty"`
	// Timeout is for how long it is tried before it has failed; 0 is DefaultMonitorTimeout.
	Timeout Duration `yaml:"timeout" json:"timeout,omitempty"`
}

// DefaultMonitorTimeout is the Timeout of a monitor that names none.
const DefaultMonitorTimeout = 20 * time.Second

const (
	maxMonitors      = 16
	monitorKindsText = "write, process, port, nfs or command"
)

// monitorKind is a kind of monitor, with the field that says what it looks at.
type monitorKind struct {
	name   string
	target *string
}

func (m *Monitor) kinds() []monitorKind {
	return []monitorKind{{"write", &m.Write}, {"process", &m.Process}, {"port", &m.Port}, {"nfs", &m.NFS}, {"command", &m.Command}}
}

func (m *Monitor) given() []monitorKind {
	return slices.DeleteFunc(m.kinds(), func(k monitorKind) bool { return *k.target == "" })
}

// ParseMonitor reads "[always] [every=TIME] [timeout=TIME] KIND WHAT". The settings come first, as
// a command may have any words in it.
func ParseMonitor(text string) (Monitor, error) {
	var m Monitor
	for {
		word, rest, _ := strings.Cut(strings.TrimSpace(text), " ")
		text = strings.TrimSpace(rest)
		for _, k := range m.kinds() {
			if k.name == word && text != "" {
				*k.target = text
				return m, nil
			}
		}
		var err error
		switch name, value, _ := strings.Cut(word, "="); {
		case word == "always":
			m.Always = true
		case name == "every":
			err = m.Every.UnmarshalText([]byte(value))
		case name == "timeout":
			err = m.Timeout.UnmarshalText([]byte(value))
		default:
			err = fmt.Errorf("name the kind (%s) and what it looks at, such as 'port 9000' or 'always every=5s write /mnt/nas/app/monitor'", monitorKindsText)
		}
		if err != nil {
			return Monitor{}, err
		}
	}
}

// String names the monitor for people.
func (m *Monitor) String() string {
	var words []string
	if m.Always {
		words = append(words, "always")
	}
	for _, k := range m.given() {
		words = append(words, k.name, *k.target)
	}
	return strings.Join(words, " ")
}

// text is all of the monitor as a file has it, on one line.
func (m *Monitor) text() string {
	var parts []string
	for _, k := range m.given() {
		parts = append(parts, k.name+": "+Quote(*k.target))
	}
	if m.Always {
		parts = append(parts, "always: true")
	}
	if m.Every != 0 {
		parts = append(parts, "every: "+m.Every.String())
	}
	if m.Timeout != 0 {
		parts = append(parts, "timeout: "+m.Timeout.String())
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

func (g *GroupSpec) monitorTexts() []string {
	texts := make([]string, len(g.Monitors))
	for i := range g.Monitors {
		texts[i] = g.Monitors[i].text()
	}
	return texts
}

// Server returns where a monitor of a port or of NFS connects to, as host:port, and the export that
// it names, if any.
func (m *Monitor) Server() (address, export string) {
	address = cmp.Or(m.Port, m.NFS)
	if server, rest, ok := strings.Cut(m.NFS, ":/"); ok {
		address, export = server, "/"+rest
	}
	switch _, _, err := net.SplitHostPort(address); {
	case err == nil:
		return address, export
	case m.Port != "":
		return "localhost:" + address, ""
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), "2049"), export
}

func (d *decoder) monitors(g *GroupSpec, key string) {
	if len(g.Monitors) > maxMonitors {
		d.failAt(key, "a group has %d monitors at most", maxMonitors)
	}
	for i := range g.Monitors {
		if at := fmt.Sprintf("%s[%d]", key, i); !d.bad[at] {
			d.monitor(g, &g.Monitors[i], at)
		}
	}
}

func (d *decoder) monitor(g *GroupSpec, m *Monitor, key string) {
	given := m.given()
	if len(given) != 1 {
		d.failAt(key, "a monitor is exactly one of %s", monitorKindsText)
		return
	}
	d.checkTimes(key, m.Every, m.Timeout)
	at, target := key+"."+given[0].name, *given[0].target
	own := false // it looks at something that only the group's holder has
	switch {
	case len(target) > maxResourceBytes || strings.ContainsRune(target, 0):
		d.failAt(at, "this is longer than %d bytes, or has a NUL in it", maxResourceBytes)
	case m.Write != "", strings.Contains(m.Process, "/"):
		if !path.IsAbs(target) || path.Clean(target) != target || target == "/" {
			d.failAt(at, "%q is not the whole path of a file", target)
		}
		own = slices.ContainsFunc(g.Resources, func(r GroupResource) bool { return r.Mount.At != "" && strings.HasPrefix(target, r.Mount.At+"/") })
	case m.Port != "", m.NFS != "":
		address, _ := m.Server()
		host, port, _ := net.SplitHostPort(address) // both are empty if it is wrong
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" || strings.ContainsAny(host, " /") {
			d.failAt(at, "%q is no server; write [HOST:]PORT for a port, and HOST[:PORT][:/EXPORT] for NFS", target)
		}
		addr, err := netip.ParseAddr(host)
		own = err == nil && slices.Contains(g.Addresses(), addr)
	}
	if own && m.Always {
		d.failAt(key+".always", "%s is there only while the group runs, so the group could never start: leave \"always\" out", target)
	}
}
