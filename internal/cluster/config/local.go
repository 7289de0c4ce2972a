package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
)

// Local is a node's own configuration file. It holds the per-machine settings that do not belong in
// the cluster state. Every setting has a default.
type Local struct {
	// Data is the directory that holds the node's own state and, by default, its volumes.
	Data string `json:"data" default:"/var/lib/holdfast" check:"path"`
	// Disks are additional disks for volumes, as a mapping from name to directory.
	Disks map[string]string `json:"disks,omitempty"`
	// Fast gives slow disks a fast part, as a mapping from a disk's name to a directory on an SSD.
	// That directory holds the logs, the metadata and the smallest files of the disk's volumes.
	// The name "data" stands for the data directory, unless a disk has that name.
	Fast map[string]string `json:"fast,omitempty"`
	// Encrypted are the directories that you declare to be encrypted by means that the node cannot
	// see, as in a cloud: the data directory, those of disks and their fast parts, and those of
	// groups' volumes.
	Encrypted []string `json:"encrypted,omitempty" check:"directory"`
	// Listen is the host and port for other nodes and remote commands. An empty host means all of
	// the node's addresses.
	Listen string `json:"listen" default:":7420"`
	// Health is the host and port of the plain HTTP endpoint for load balancers and monitoring. By
	// default there is none.
	Health string `json:"health,omitempty"`
	// Metrics is the host and port of the Prometheus endpoint, or "none".
	Metrics string `json:"metrics,omitempty" default:"127.0.0.1:7422"`
	// Web is a data node's web page.
	Web Web `json:"web"`
	// Balancers are the addresses or networks of trusted TCP load balancers. They start each
	// connection to a volume's node port with a PROXY header that identifies the client. PROXY
	// headers from other sources are not trusted.
	Balancers []Network `json:"balancers,omitempty"`
	// Log is what the node prints.
	Log Logging `json:"log"`
	// Limits protect the node from being overloaded by clients.
	Limits Limits `json:"limits"`
	// Cache is the memory that the node's volumes share to cache everything except file contents.
	// Unless it is set, it is at most an eighth of the node's memory, and on a node with more than
	// 3GiB it is 1/32 of the memory, up to 4GiB.
	Cache Size `json:"cache" default:"96MiB" min:"32MiB"`
	// LogSegment is the largest size of a segment of the replicated logs. An entry holds up to a
	// little more than 1 MiB.
	LogSegment Size `json:"log_segment" default:"64MiB" min:"4MiB"`

	file                         *localFile // nil unless created by LoadLocal
	setsCache, setsInflightBytes bool
}

// SetsCache reports whether the file sets Cache. Otherwise a node with little memory uses less.
func (l *Local) SetsCache() bool { return l.setsCache }

// SetsInflightBytes is like SetsCache for Limits.InflightBytes.
func (l *Local) SetsInflightBytes() bool { return l.setsInflightBytes }

// Web configures a data node's web page.
type Web struct {
	// Listen is the host and port of a data node's web page, or "none". The default is port 7423
	// on the host that the node listens on.
	Listen string `json:"listen,omitempty"`
	// Certificate is a PEM file that replaces the certificate from the cluster's authority. Its
	// content can change without a restart.
	Certificate string `json:"certificate,omitempty" check:"path"`
	// Key is a PEM file with that certificate's key.
	Key string `json:"key,omitempty" check:"path"`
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
	// Format is the format of the log.
	Format string `json:"format" default:"text" enum:"text,json"`
	// Level is the least severity to log.
	Level string `json:"level" default:"info" enum:"debug,info,warn,error"`
}

// Limits protect a node from being overloaded by clients.
type Limits struct {
	// Connections is the maximum number of client connections per volume. The default depends on
	// the node's memory.
	Connections int `json:"connections" min:"1"`
	// InflightBytes is the memory for a volume's requests in progress. Unless it is set, all
	// volumes together use at most a twelfth of the node's memory.
	InflightBytes Size `json:"inflight_bytes" default:"256MiB" min:"8MiB"`
}

const (
	// DefaultLocalPath is the default path of a node's own configuration file, which is optional.
	DefaultLocalPath = "/etc/holdfast/holdfast.yaml"
	// DefaultPort is the default cluster port.
	DefaultPort = 7420
	// DefaultWebPort is the default port of the web page.
	DefaultWebPort = 7423
	// Off is the value that turns a setting off.
	Off = "none"
)

var (
	// DefaultData is the default data directory.
	DefaultData = Default[Local]().Data
	// DefaultMetrics is the default address of the Prometheus endpoint.
	DefaultMetrics = Default[Local]().Metrics
)

// hint implements hinter.
func (*Local) hint(key string) string {
	if declared[Spec](key) != nil {
		return "it belongs in the cluster configuration, which you load with `holdfast config apply`"
	}

	switch key {
	case "timing":
		return "the timing adapts by itself, and its floor is the cluster setting tick"
	case "balancer", "proxy", "send_proxy", "proxy_protocol", "trusted_proxies":
		return "list the load balancers whose PROXY headers are trusted under balancers"
	case "node":
		return "a node gets its name from `holdfast init` or `holdfast join`"
	}
	return ""
}

// hint implements hinter.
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
	useDefaults := optional && errors.Is(err, fs.ErrNotExist)
	if err != nil && !useDefaults {
		return nil, fmt.Errorf("read the node's own configuration: %w", err)
	}

	local, err := ParseLocal(path, text)
	if err != nil {
		return nil, err
	}

	// CheckFile needs the settings as they are now, before flags override them.
	local.file = &localFile{path: path, settings: *local}
	return local, nil
}

// ParseLocal validates the text of a node's own configuration file and fills in the defaults. file
// is the name to use in messages. Invalid content is reported as Errors.
func ParseLocal(file string, text []byte) (*Local, error) {
	d := newDecoder(file, text)
	d.mayBeEmpty = true

	local := new(Default[Local]())
	d.parse(text, local)
	d.checkLocal(local)
	local.setsCache = d.has("cache")
	local.setsInflightBytes = d.has("limits.inflight_bytes")
	if err := d.result(); err != nil {
		return nil, err
	}
	return local, nil
}

// checkLocal checks what the tags of a node's own settings cannot, and replaces a Metrics of Off by
// "".
func (d *decoder) checkLocal(local *Local) {
	d.checkDisks(local)

	d.checkBindAddress("listen", local.Listen, ":7420")
	d.checkBindAddress("health", local.Health, ":7421")
	if local.Metrics == Off {
		local.Metrics = ""
	} else {
		d.checkBindAddress("metrics", local.Metrics, DefaultMetrics+`; "`+Off+`" turns metrics off`)
	}

	d.checkDistinctPort("health", local.Health, "listen", local.Listen)
	d.checkDistinctPort("metrics", local.Metrics, "listen", local.Listen)
	d.checkDistinctPort("metrics", local.Metrics, "health", local.Health)

	d.checkWeb(local)
	d.checkBalancers(local.Balancers)
}

// checkWeb validates the settings of the web page.
func (d *decoder) checkWeb(local *Local) {
	web := &local.Web
	if web.Listen != Off {
		d.checkBindAddress("web.listen", web.Listen, `:7423; "`+Off+`" turns the page off`)
		d.checkDistinctPort("web.listen", web.Listen, "listen", local.Listen)
		d.checkDistinctPort("web.listen", web.Listen, "health", local.Health)
		d.checkDistinctPort("web.listen", web.Listen, "metrics", local.Metrics)
	}

	if (web.Certificate == "") != (web.Key == "") {
		d.failAt("web.key", "set both web.certificate and web.key; they may be the same file")
	}
}

// checkBindAddress validates a listen address, whose host may be empty. example follows "such as"
// in the error message.
func (d *decoder) checkBindAddress(key, address, example string) {
	if !d.usable(key) {
		return
	}

	host, port, err := net.SplitHostPort(address)
	switch {
	case err != nil:
		d.failAt(key, "%q is not an address with a port, such as %s", address, example)
	case !validPort(port):
		d.failAt(key, "%q is not a port from 1 to 65535", port)
	case host != "" && !validHost(host):
		d.failAt(key, "%q is neither an IP address nor a host name", host)
	}
}

// checkDistinctPort rejects a port that another key uses.
func (d *decoder) checkDistinctPort(key, address, otherKey, otherAddress string) {
	if !d.usable(key) || d.hasError[otherKey] || address == "" {
		return
	}
	if port := portOf(address); port == portOf(otherAddress) {
		d.failAt(key, "port %s is already used by %s; use another port", port, d.where(otherKey))
	}
}

// checkBalancers validates the networks that are trusted to report client addresses.
func (d *decoder) checkBalancers(networks []Network) {
	seen := make(map[Network]string)
	for i, network := range networks {
		key := fmt.Sprintf("balancers[%d]", i)
		if !d.usable(key) {
			continue
		}

		if netip.Prefix(network).Bits() == 0 {
			d.failAt(key, "%v matches all hosts, so any client could claim any address; list only the load balancers",
				network)
			continue
		}
		checkUnique(d, seen, key, network, "the network")
	}
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address) // checkBindAddress has validated it
	return port
}

// WithPort adds the default node port to an address that has no port.
func WithPort(address string) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(DefaultPort))
}

// DescribeDisk returns a noun phrase for the named disk.
func DescribeDisk(name string) string {
	if name == "" {
		return "the data directory"
	}
	return "disk " + name
}
