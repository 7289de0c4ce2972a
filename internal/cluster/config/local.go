package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Local is a node's own configuration file. It holds the per-machine settings that do not belong in
// the cluster state. Every setting has a default.
type Local struct {
	// Data is the directory that holds the node's own state and, by default, its volumes.
	Data string `yaml:"data" json:"data"`
	// Disks maps the names of additional disks for volumes to their directories.
	Disks map[string]string `yaml:"disks" json:"disks,omitempty"`
	// Listen is the host and port of the node's single cluster port. An empty host means all of the
	// node's addresses.
	Listen string `yaml:"listen" json:"listen"`
	// Health is the host and port of the plain HTTP endpoint for load balancers and monitoring.
	// Empty disables it.
	Health string `yaml:"health" json:"health,omitempty"`
	// Metrics is the host and port of the Prometheus endpoint. Off disables it.
	Metrics string `yaml:"metrics" json:"metrics,omitempty"`
	Web     Web    `yaml:"web" json:"web"`
	// Balancers lists the trusted TCP load balancers. They start each connection to a volume's node
	// port with a PROXY header that identifies the client. PROXY headers from other sources are not
	// trusted.
	Balancers []Network `yaml:"balancers" json:"balancers,omitempty"`
	Log       Logging   `yaml:"log" json:"log"`
	Limits    Limits    `yaml:"limits" json:"limits"`
	// Cache is the total memory that the node's volumes may use to cache on-disk data.
	Cache Size `yaml:"cache" json:"cache"`
	// LogSegment is the size of a segment of the replicated logs on disk.
	LogSegment Size `yaml:"log_segment" json:"log_segment"`

	file *localFile // nil unless created by LoadLocal
}

// Web configures a data node's web page.
type Web struct {
	// Listen is the host and port of the page. The default is DefaultWebPort on the host of
	// Local.Listen, and Off disables the page.
	Listen string `yaml:"listen" json:"listen,omitempty"`
	// Certificate and Key are PEM files that replace the certificate from the cluster's authority.
	Certificate string `yaml:"certificate" json:"certificate,omitempty"`
	Key         string `yaml:"key" json:"key,omitempty"`
}

// WebAddress returns the host and port of the web page, or "" if it is disabled.
func (l *Local) WebAddress() string {
	switch l.Web.Listen {
	case Off:
		return ""
	case "":
		host, _, _ := net.SplitHostPort(l.Listen)
		return net.JoinHostPort(host, strconv.Itoa(DefaultWebPort))
	}
	return l.Web.Listen
}

// Logging is the format and level of the messages that the daemon prints.
type Logging struct {
	Format string `yaml:"format" json:"format"` // text or json
	Level  string `yaml:"level" json:"level"`   // debug, info, warn or error
}

// Limits protect a node from being overloaded by clients.
type Limits struct {
	// Connections is the maximum number of client connections per volume. 0 derives the limit from
	// the machine's memory.
	Connections int `yaml:"connections" json:"connections"`
	// InflightBytes limits the memory used by requests in flight.
	InflightBytes Size `yaml:"inflight_bytes" json:"inflight_bytes"`
}

const (
	// DefaultLocalPath is the default path of a node's own configuration file, which is optional.
	DefaultLocalPath = "/etc/holdfast/holdfast.yaml"
	// DefaultData is the default data directory.
	DefaultData = "/var/lib/holdfast"
	// DefaultPort is the default cluster port.
	DefaultPort = 7420
	// DefaultMetrics is the default address of the Prometheus endpoint.
	DefaultMetrics = "127.0.0.1:7422"
	// DefaultWebPort is the default port of the web page.
	DefaultWebPort = 7423
	// Off disables the Prometheus endpoint or the web page.
	Off = "none"

	defaultInflightBytes = 256 << 20
	defaultSegmentBytes  = 64 << 20
	defaultCacheBytes    = 96 << 20

	minSegmentBytes = 4 << 20 // an entry holds up to a little more than 1 MiB
	minInflight     = 8 << 20
	minCacheBytes   = 32 << 20
)

func (l *Local) setDefaults() {
	l.Data, l.Listen, l.LogSegment = DefaultData, fmt.Sprintf(":%d", DefaultPort), defaultSegmentBytes
	l.Metrics, l.Cache = DefaultMetrics, defaultCacheBytes
	l.Log.setDefaults()
	l.Limits.setDefaults()
}

func (l *Logging) setDefaults() { l.Format, l.Level = "text", "info" }

func (l *Limits) setDefaults() {
	l.InflightBytes = defaultInflightBytes
}

func (*Local) hint(key string) string {
	switch key {
	case "volumes", "nodes", "cluster":
		return "it belongs in the cluster configuration, which you load with `holdfast config apply`"
	case "timing":
		return "timing is a cluster setting that is chosen with `holdfast init`"
	case "balancer", "proxy", "send_proxy", "proxy_protocol", "trusted_proxies":
		return "list the load balancers whose PROXY headers are trusted under balancers"
	case "node":
		return "a node gets its name from `holdfast init` or `holdfast join`"
	}
	return ""
}

func (*Logging) hint(key string) string {
	if key == "segment" {
		return "set the segment size with the top-level key log_segment"
	}
	return ""
}

// LoadLocal reads and validates a node's own configuration file. An empty path means
// DefaultLocalPath, which need not exist; any other file must exist. Invalid content is reported as
// Errors.
func LoadLocal(path string) (*Local, error) {
	optional := path == "" || path == DefaultLocalPath
	if optional {
		path = DefaultLocalPath
	}
	text, err := os.ReadFile(path)
	if optional && errors.Is(err, fs.ErrNotExist) {
		text, err = nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the node's own configuration: %w", err)
	}
	l, err := ParseLocal(path, text)
	if err != nil {
		return nil, err
	}
	l.file = &localFile{path: path, settings: *l}
	return l, nil
}

// ParseLocal validates the text of a node's own configuration file and fills in the defaults. file
// is the name to use in messages. Invalid content is reported as Errors.
func ParseLocal(file string, text []byte) (*Local, error) {
	d := newDecoder(file, text)
	d.optional = true
	l := new(Local)
	d.parse(text, l)
	d.local(l)
	if err := d.result(); err != nil {
		return nil, err
	}
	return l, nil
}

func (d *decoder) local(l *Local) {
	if d.usable("data") && !filepath.IsAbs(l.Data) {
		d.failAt("data", "%q must be an absolute path", l.Data)
	}
	d.disks(l)
	d.bind("listen", l.Listen, ":7420")
	d.bind("health", l.Health, ":7421")
	if l.Metrics == Off {
		l.Metrics = ""
	} else {
		d.bind("metrics", l.Metrics, DefaultMetrics+`; "`+Off+`" turns metrics off`)
	}
	d.distinctPort("health", l.Health, "listen", l.Listen)
	d.distinctPort("metrics", l.Metrics, "listen", l.Listen)
	d.distinctPort("metrics", l.Metrics, "health", l.Health)
	d.web(l)
	d.balancers(l.Balancers)
	d.oneOf("log.format", l.Log.Format, "text", "json")
	d.oneOf("log.level", l.Log.Level, "debug", "info", "warn", "error")
	d.limits(&l.Limits)
	if d.usable("cache") && l.Cache < minCacheBytes {
		d.failAt("cache", "the value must be at least %v", Size(minCacheBytes))
	}
	if d.usable("log_segment") && l.LogSegment < minSegmentBytes {
		d.failAt("log_segment", "a segment must be at least %v", Size(minSegmentBytes))
	}
}

func (d *decoder) web(l *Local) {
	w := &l.Web
	if w.Listen != Off {
		d.bind("web.listen", w.Listen, `:7423; "`+Off+`" turns the page off`)
		d.distinctPort("web.listen", w.Listen, "listen", l.Listen)
		d.distinctPort("web.listen", w.Listen, "health", l.Health)
		d.distinctPort("web.listen", w.Listen, "metrics", l.Metrics)
	}
	for _, f := range []struct{ key, path, other string }{{"web.certificate", w.Certificate, w.Key}, {"web.key", w.Key, w.Certificate}} {
		switch {
		case !d.usable(f.key):
		case !filepath.IsAbs(f.path):
			d.failAt(f.key, "%q must be an absolute path", f.path)
		case f.other == "":
			d.failAt(f.key, "set both web.certificate and web.key; they may be the same file")
		}
	}
}

// bind validates a listen address, whose host may be empty.
func (d *decoder) bind(key, s, example string) {
	if !d.usable(key) {
		return
	}
	host, port, err := net.SplitHostPort(s)
	switch {
	case err != nil:
		d.failAt(key, "%q is not an address with a port, such as %s", s, example)
	case !validPort(port):
		d.failAt(key, "%q is not a port from 1 to 65535", port)
	case host != "" && !validHost(host):
		d.failAt(key, "%q is neither an IP address nor a host name", host)
	}
}

// distinctPort rejects a port that another key uses.
func (d *decoder) distinctPort(key, bind, other, taken string) {
	if d.usable(key) && !d.bad[other] && bind != "" && portOf(bind) == portOf(taken) {
		d.failAt(key, "port %s is already used by %s; use another port", portOf(bind), d.where(other))
	}
}

// balancers validates the networks that are trusted to report client addresses.
func (d *decoder) balancers(networks []Network) {
	seen := make(map[Network]string)
	for i, n := range networks {
		key := fmt.Sprintf("balancers[%d]", i)
		if !d.usable(key) {
			continue
		}
		if netip.Prefix(n).Bits() == 0 {
			d.failAt(key, "%v matches all hosts, so any client could claim any address; list only the load balancers", n)
			continue
		}
		unique(d, seen, key, n, "the network")
	}
}

func portOf(s string) string {
	_, port, _ := net.SplitHostPort(s) // bind has validated it
	return port
}

func (d *decoder) limits(l *Limits) {
	if d.usable("limits.connections") && l.Connections < 1 {
		d.failAt("limits.connections", "at least one client must be able to connect")
	}
	if d.usable("limits.inflight_bytes") && l.InflightBytes < minInflight {
		d.failAt("limits.inflight_bytes", "the value must be at least %v", Size(minInflight))
	}
}

// WithPort adds the default node port to an address that has no port.
func WithPort(address string) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(DefaultPort))
}
