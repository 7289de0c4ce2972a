// Package knfsd examines the kernel's NFS server on this machine, so that a volume can take over
// its mounted clients. It needs root, except for Exposing.
//
// Ask learns from the running server how it identifies files. The server builds a handle from a
// prefix for the export and the file system's own handle, so an Identity can tell the handle of any
// file after the server has stopped. A Gate keeps the clients away, and Holdings then reads what
// they have opened and locked.
package knfsd

import (
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"holdfast/internal/wire/exportfs"
)

const (
	nfsdDir  = "/proc/fs/nfsd/"
	stateDir = "/var/lib/nfs/"
)

// read returns the text of a file of the kernel, or "" if this kernel lacks it.
func read(path string) string {
	text, _ := os.ReadFile(path)
	return strings.TrimSpace(string(text))
}

// parseNumber parses a decimal number. It returns 0 for other text.
func parseNumber(text string) uint64 {
	n, _ := strconv.ParseUint(text, 10, 64)
	return n
}

// Running reports whether the server has threads.
func Running() bool {
	threads := read(nfsdDir + "threads")
	if threads == "" {
		// Only root can read that file, but any user can read the statistics.
		return hasCounted("th", 0 /* column */)
	}
	return parseNumber(threads) > 0
}

// InGrace reports whether the server lets the clients of an NFS version, such as "3" or "4.1",
// reclaim their locks. Each protocol skips its grace period if it knows of no clients.
func InGrace(version string) bool {
	// Each of these files reads "Y" once the grace period has ended.
	if version == "3" {
		return !strings.HasPrefix(read("/proc/fs/lockd/nlm_end_grace"), "Y")
	}
	return !strings.HasPrefix(read(nfsdDir+"v4_end_grace"), "Y")
}

// Entry is a line of the server's table of exports.
type Entry struct {
	Path    string
	Client  string
	Options []string
}

// option returns the value of the option name=.
func (e *Entry) option(name string) string {
	for _, option := range e.Options {
		if value, ok := strings.CutPrefix(option, name+"="); ok {
			return value
		}
	}
	return ""
}

// Exports returns what the server exports, and nothing if it is not running.
func Exports() []Entry {
	if !Running() {
		return nil
	}
	return parseExports(read(stateDir + "etab"))
}

// parseExports parses lines of the form "PATH\tCLIENT(OPTIONS)", and skips all others.
func parseExports(etab string) (entries []Entry) {
	for line := range strings.SplitSeq(etab, "\n") {
		path, rest, _ := strings.Cut(line, "\t")
		client, options, ok := strings.Cut(strings.TrimSuffix(rest, ")"), "(")
		hasOctalEscapes := strings.Contains(path, `\`)
		if hasOctalEscapes {
			if plain, err := strconv.Unquote(`"` + path + `"`); err == nil {
				path = plain
			}
		}
		if ok && strings.HasPrefix(path, "/") {
			entries = append(entries, Entry{Path: path, Client: client, Options: strings.Split(options, ",")})
		}
	}
	return entries
}

func within(path, dir string) bool { return path == dir || exportfs.IsBelow(path, dir) }

// Overlapping returns the exported paths that contain dir or lie within it.
func Overlapping(entries []Entry, dir string) (paths []string) {
	for _, entry := range entries {
		if within(entry.Path, dir) || within(dir, entry.Path) {
			paths = append(paths, entry.Path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// serves reports whether the server has a version of NFS enabled.
func serves(version string) bool {
	return slices.Contains(strings.Fields(read(nfsdDir+"versions")), "+"+version)
}

// counters returns a line of the server's statistics, without its name.
func counters(name string) []string {
	_, line, _ := strings.Cut(read("/proc/net/rpc/nfsd"), "\n"+name+" ")
	line, _, _ = strings.Cut(line, "\n")
	return strings.Fields(line)
}

// hasCounted reports whether a counter in a line of the server's statistics is above zero.
func hasCounted(name string, column int) bool {
	values := counters(name)
	return len(values) > column && parseNumber(values[column]) > 0
}

// UnsupportedClients describes the clients that the server may have had since it was started, and
// that a server for NFSv3 and NFSv4 over TCP with requests of up to maxIO bytes cannot continue to
// serve.
func UnsupportedClients(maxIO uint64) (clients []string) {
	const (
		udpColumn     = 1
		getAttrColumn = 2
	)

	if hasCounted("net", udpColumn) && strings.Contains(read(nfsdDir+"portlist"), "udp") {
		clients = append(clients, "UDP")
	}
	if hasCounted("proc2", getAttrColumn) {
		clients = append(clients, "NFSv2")
	}
	if strings.Contains(read(nfsdDir+"portlist"), "rdma") {
		clients = append(clients, "RDMA")
	}
	if parseNumber(read(nfsdDir+"max_block_size")) > maxIO {
		clients = append(clients, "an rsize or wsize above "+strconv.FormatUint(maxIO, 10))
	}
	return clients
}

// MountsBelow returns the mount points below an export, except those that lead to dir.
func MountsBelow(export, dir string) (paths []string) {
	mounts, _ := procfs.GetMounts()
	for _, mount := range mounts {
		if exportfs.IsBelow(mount.MountPoint, export) && !within(dir, mount.MountPoint) {
			paths = append(paths, mount.MountPoint)
		}
	}
	return paths
}

// ExportsUsedBy returns the exports that a client, or another with the same rights, has used of
// late.
func ExportsUsedBy(client netip.Addr) (paths []string) {
	// One cache of the kernel maps the address to a domain, and another has the domain's exports.
	_, domain, _ := strings.Cut(read("/proc/net/rpc/auth.unix.ip/content"), "\nnfsd "+client.String()+" ")
	domain, _, _ = strings.Cut(domain, "\n")

	for _, entry := range parseExports(read("/proc/net/rpc/nfsd.export/content")) {
		// The option v4root marks a directory that only leads to the real exports.
		if entry.Client == domain && !slices.Contains(entry.Options, "v4root") {
			paths = append(paths, entry.Path)
		}
	}
	return paths
}
