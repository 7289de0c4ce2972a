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

	"holdfast/internal/base/secret"
)

// Monitor is a health check of a failover group's service, in addition to the monitor operations of
// its resources. Exactly one of Write, Process, Port, NFS and Command is set.
type Monitor struct {
	// Write is the path of a one-byte file that the monitor writes and syncs.
	Write string `json:"write,omitempty"`
	// Process is a process name or the path of a PID file.
	Process string `json:"process,omitempty"`
	// Port is a TCP port that must accept connections: [HOST:]PORT.
	Port string `json:"port,omitempty"`
	// NFS is an NFS server that must respond: HOST[:PORT][:/EXPORT].
	NFS string `json:"nfs,omitempty"`
	// Command is run by /bin/sh and must exit with status 0.
	Command string `json:"command,omitempty" secret:"command"`
	// Always means that the monitor checks a prerequisite of the group rather than its service. It
	// runs on all nodes of the group, and the group starts only where it succeeds.
	Always bool `json:"always,omitempty"`
	// Every is the monitor interval. 0 means DefaultResourceEvery.
	Every Duration `json:"every,omitempty" min:"1s" max:"24h"`
	// Timeout is how long the monitor is retried before it counts as failed. 0 means
	// DefaultMonitorTimeout.
	Timeout Duration `json:"timeout,omitempty" min:"1s" max:"24h"`
}

// DefaultMonitorTimeout is the default Timeout of a monitor.
const DefaultMonitorTimeout = 20 * time.Second

const monitorKindsText = "write, process, port, nfs or command"

// monitorKind is a kind of monitor and the field that holds its target.
type monitorKind struct {
	name   string
	target *string
}

// kinds returns all kinds of monitor, each with a pointer to its field in m.
func (m *Monitor) kinds() []monitorKind {
	return []monitorKind{
		{name: "write", target: &m.Write},
		{name: "process", target: &m.Process},
		{name: "port", target: &m.Port},
		{name: "nfs", target: &m.NFS},
		{name: "command", target: &m.Command},
	}
}

// configuredKinds returns the kinds whose field is set. A valid monitor has exactly one.
func (m *Monitor) configuredKinds() []monitorKind {
	return slices.DeleteFunc(m.kinds(), func(k monitorKind) bool { return *k.target == "" })
}

// ParseMonitor parses "[always] [every=TIME] [timeout=TIME] KIND TARGET". The settings come first
// because a command may contain any words.
func ParseMonitor(text string) (Monitor, error) {
	var monitor Monitor
	for {
		word, rest, _ := strings.Cut(strings.TrimSpace(text), " ")
		text = strings.TrimSpace(rest)

		// The kind ends the settings, and all that follows it is the target.
		for _, kind := range monitor.kinds() {
			if kind.name == word && text != "" {
				*kind.target = text
				return monitor, nil
			}
		}

		var err error
		name, value, _ := strings.Cut(word, "=")
		switch {
		case word == "always":
			monitor.Always = true
		case name == "every":
			err = monitor.Every.UnmarshalText([]byte(value))
		case name == "timeout":
			err = monitor.Timeout.UnmarshalText([]byte(value))
		default:
			err = fmt.Errorf("specify the monitor type (%s) and its target, such as 'port 9000' or 'always every=5s "+
				"write /mnt/nas/app/monitor'", monitorKindsText)
		}
		if err != nil {
			return Monitor{}, err
		}
	}
}

// String returns a name for the monitor, for messages.
func (m *Monitor) String() string {
	var words []string
	if m.Always {
		words = append(words, "always")
	}
	for _, k := range secret.Redact(m).configuredKinds() {
		words = append(words, k.name, *k.target)
	}
	return strings.Join(words, " ")
}

// Server returns the host:port that a port or NFS monitor connects to, and the export that it
// names, if any.
func (m *Monitor) Server() (address, export string) {
	address = cmp.Or(m.Port, m.NFS)
	if server, rest, ok := strings.Cut(m.NFS, ":/"); ok {
		address = server
		export = "/" + rest
	}

	if _, _, err := net.SplitHostPort(address); err == nil {
		return address, export
	}

	// One half is missing: a port monitor may omit the host, and an NFS monitor the port.
	if m.Port != "" {
		return "localhost:" + address, ""
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(DefaultNFSPort)), export
}

// checkMonitors validates those monitors of a group that could be decoded.
func (d *decoder) checkMonitors(group *GroupSpec, key string) {
	for i := range group.Monitors {
		if monitorKey := fmt.Sprintf("%s[%d]", key, i); !d.hasError[monitorKey] {
			d.checkMonitor(group, &group.Monitors[i], monitorKey)
		}
	}
}

// checkMonitor validates one monitor of a group.
func (d *decoder) checkMonitor(group *GroupSpec, monitor *Monitor, key string) {
	given := monitor.configuredKinds()
	if len(given) != 1 {
		d.failAt(key, "a monitor must have exactly one of %s", monitorKindsText)
		return
	}

	targetKey := key + "." + given[0].name
	target := *given[0].target
	isFile := monitor.Write != "" || strings.Contains(monitor.Process, "/")
	isServer := monitor.Port != "" || monitor.NFS != ""

	// A target on the group's own file systems or addresses exists only where the group runs.
	onlyOnHolder := false
	switch {
	case len(target) > maxResourceBytes || strings.ContainsRune(target, 0):
		d.failAt(targetKey, "the value is longer than %d bytes or contains a NUL byte", maxResourceBytes)
	case isFile:
		if !path.IsAbs(target) || path.Clean(target) != target || target == "/" {
			d.failAt(targetKey, "%q is not an absolute file path", target)
		}
		onlyOnHolder = slices.ContainsFunc(group.Resources, func(r GroupResource) bool {
			return r.Mount.At != "" && strings.HasPrefix(target, r.Mount.At+"/")
		})
	case isServer:
		address, _ := monitor.Server()
		host, port, _ := net.SplitHostPort(address) // both are empty if the address is invalid
		if !validPort(port) || host == "" || strings.ContainsAny(host, " /") {
			d.failAt(targetKey, "invalid server %q; write [HOST:]PORT for a port, or HOST[:PORT][:/EXPORT] for NFS",
				target)
		}
		addr, err := netip.ParseAddr(host)
		onlyOnHolder = err == nil && slices.Contains(group.Addresses(), addr)
	}

	if onlyOnHolder && monitor.Always {
		d.failAt(key+".always",
			"%s exists only while the group is running, so the group could never start; remove \"always\"", target)
	}
}
