package knfsd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/wire/predecessor"
)

// defaultLease is the server's default lease time in seconds. It is also the least grace period,
// because the clients of NFSv3 have no lease.
const defaultLease = 90

// file is a file as the kernel's tables of locks write it.
type file struct {
	device string
	number uint64
}

// Holdings is what the server's clients hold. It is exact only behind a closed Gate.
type Holdings struct {
	state   predecessor.State              // without its claims
	claims  map[string][]predecessor.Claim // by device
	lockers map[file][]netip.Addr          // the NFSv4 clients that have locked a file, now or earlier
}

// ReadHoldings reads the server's tables.
func ReadHoldings(ctx context.Context) (*Holdings, error) {
	h := &Holdings{claims: map[string][]predecessor.Claim{}, lockers: map[file][]netip.Addr{}}
	lease := uint32(number(read(nfsdDir + "nfsv4leasetime")))
	h.state = predecessor.State{
		Stopped:      time.Now().UnixNano(),
		GraceSeconds: max(defaultLease, lease),
		LeaseSeconds: lease,
	}
	dirs, err := os.ReadDir(nfsdDir + "clients") // since Linux 5.3
	// In its own grace period, the server has not heard from all of them yet.
	h.state.ClientsKnown = err == nil && !InGrace("3") && !(serves("4") && InGrace("4"))
	// A container sees neither the server's threads nor the locks that they have set.
	h.state.ClaimsKnown = h.state.ClientsKnown && len(threads()) > 0
	for _, d := range dirs {
		info, err1 := os.ReadFile(filepath.Join(nfsdDir, "clients", d.Name(), "info"))
		states, err2 := os.ReadFile(filepath.Join(nfsdDir, "clients", d.Name(), "states"))
		if err := errors.Join(err1, err2); err == nil {
			h.addClient(string(info), string(states))
		} else if _, there := os.Stat(filepath.Join(nfsdDir, "clients", d.Name())); there == nil {
			return nil, err
		}
	}
	connections := Connections()
	monitored := h.addMonitored(ctx, connections)
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return nil, err
	}
	h.addLocks(string(locks), monitored, ownerOf)
	for _, c := range connections {
		i := slices.IndexFunc(h.state.Clients, func(o predecessor.Client) bool { return o.Addr == c.Client.Addr() })
		if i < 0 {
			i, h.state.Clients = len(h.state.Clients), append(h.state.Clients, predecessor.Client{Addr: c.Client.Addr()})
		}
		h.state.Clients[i].Ports = append(h.state.Clients[i].Ports, c.Client.Port())
	}
	return h, nil
}

var (
	infoLine  = regexp.MustCompile(`(?m)^([a-z ]+): (.*)$`)
	stateLine = regexp.MustCompile(`(?m)^- 0x\w+: \{ type: (\w+),(?: access: ([-rw]+),)?(?: deny: ([-rw]+),)? superblock: "(\w+:\w+):(\d+)"`)
	// A request that waits has an arrow before its type.
	lockLine = regexp.MustCompile(`(?m)^\d+: (?:POSIX|OFDLCK) +\w+ +(READ|WRITE) +(-?\d+) (\w+:\w+):(\d+) (\d+) `)
)

// addClient adds an NFSv4 client, given the files that describe it.
func (h *Holdings) addClient(info, states string) {
	field := map[string]string{}
	for _, m := range infoLine.FindAllStringSubmatch(info, -1) {
		field[m[1]] = m[2]
	}
	from, err := netip.ParseAddrPort(strings.Trim(field["address"], `"`))
	addr := from.Addr().Unmap().WithZone("")
	if err != nil {
		h.state.ClientsKnown = false
		h.state.ClaimsKnown = false
	}
	if err != nil || field["status"] == "unconfirmed" || addr == probeAddr {
		return
	}
	owner, _ := strconv.Unquote(field["name"]) // without it, the address identifies the client
	h.state.Clients = append(h.state.Clients, predecessor.Client{Addr: addr, Version: "4." + field["minor version"], Owner: []byte(owner)})
	for _, m := range stateLine.FindAllStringSubmatch(states, -1) {
		f := file{m[4], number(m[5])}
		c := predecessor.Claim{Number: f.number, Client: addr}
		switch kind, access, deny := m[1], m[2], m[3]; {
		case kind == "lock" && !slices.Contains(h.lockers[f], addr):
			h.lockers[f] = append(h.lockers[f], addr)
		case kind == "open" && strings.Trim(deny, "-") != "":
			c.Kind = predecessor.Share
		case kind == "deleg" && strings.Contains(access, "w"):
			c.Kind = predecessor.WriteDelegation
		case kind == "deleg":
			c.Kind = predecessor.ReadDelegation
		}
		if c.Kind != "" {
			h.claims[f.device] = append(h.claims[f.device], c)
		}
	}
}

// addMonitored adds the NFSv3 clients that statd monitors, and returns their addresses.
func (h *Holdings) addMonitored(ctx context.Context, connections []Connection) (hosts []netip.Addr) {
	// Statd also monitors the servers that this machine has mounted. A notification would make them
	// drop its locks.
	mounts, _ := procfs.GetMounts()
	isServer := func(a netip.Addr) bool {
		return slices.ContainsFunc(mounts, func(m *procfs.MountInfo) bool { return m.SuperOptions["addr"] == a.String() }) &&
			!slices.ContainsFunc(connections, func(c Connection) bool { return c.Client.Addr() == a })
	}
	debian, _ := filepath.Glob(stateDir + "sm/*")
	redHat, _ := filepath.Glob(stateDir + "statd/sm/*")
	for _, name := range append(debian, redHat...) {
		for line := range strings.Lines(read(name)) {
			f := strings.Fields(line)
			if len(f) != 7 {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, time.Second) // the clients are waiting
			addrs, err := platform.Lookup(limited, f[5])
			cancel()
			if err != nil {
				h.state.ClientsKnown = false
			}
			for _, a := range addrs {
				a = a.Unmap().WithZone("")
				if !slices.Contains(hosts, a) && !isServer(a) {
					hosts = append(hosts, a)
					h.state.Clients = append(h.state.Clients, predecessor.Client{Addr: a, Version: "3"})
				}
			}
			if !slices.Contains(h.state.StatdNames, f[6]) {
				h.state.StatdNames = append(h.state.StatdNames, f[6])
			}
		}
	}
	return hosts
}

// owner is what has set a lock.
type owner int

const (
	unknownOwner owner = iota
	nfsdOwner
	localOwner
)

func ownerOf(pid string, f file) owner {
	if read("/proc/"+pid+"/comm") == "nfsd" {
		return nfsdOwner
	}
	// The process ID does not suffice, because some kernels show the one that a client has sent.
	open, _ := filepath.Glob("/proc/" + pid + "/fdinfo/*")
	if slices.ContainsFunc(open, func(info string) bool {
		return strings.Contains(read(info), fmt.Sprintf(" %s:%d ", f.device, f.number))
	}) {
		return localOwner
	}
	return unknownOwner
}

// addLocks adds the byte-range locks of /proc/locks, which does not name their clients. A lock gets
// a client only if no other can hold it, because it is given up once that client has finished.
func (h *Holdings) addLocks(locks string, monitored []netip.Addr, ownerOf func(pid string, f file) owner) {
	for _, m := range lockLine.FindAllStringSubmatch(locks, -1) {
		f := file{m[3], number(m[4])}
		candidates := h.lockers[f]
		switch by := ownerOf(m[2], f); {
		case by == localOwner:
			continue
		case by == unknownOwner:
			candidates = slices.Concat(candidates, monitored)
		}
		var client netip.Addr
		if len(candidates) == 1 && h.state.ClientsKnown {
			client = candidates[0]
		}
		h.claims[f.device] = append(h.claims[f.device], predecessor.Lock(f.number, client, number(m[5]), m[1] == "WRITE"))
	}
}

// State returns the clients, and their claims on one device.
func (h *Holdings) State(device string) predecessor.State {
	s := h.state
	if len(s.Clients) > predecessor.MaxClients {
		// Those of NFSv3 come first, because they reclaim nothing unless they are notified.
		s.Clients = slices.DeleteFunc(slices.Clone(s.Clients), func(c predecessor.Client) bool { return c.Version != "3" })
		s.Clients = s.Clients[:min(len(s.Clients), predecessor.MaxClients)]
		s.ClientsKnown = false
	}
	s.ClaimsKnown = s.ClaimsKnown && len(h.claims[device]) <= predecessor.MaxClaims
	if s.ClaimsKnown {
		s.Claims = h.claims[device]
	}
	return s
}

// DeviceOf returns Identity.Device for a directory.
func DeviceOf(dir string) (string, error) {
	var id Identity
	err := id.findMounts(dir)
	return id.Device, err
}

// StateOf is like State for the file systems of some directories.
func (h *Holdings) StateOf(dirs []string) (s predecessor.State, _ error) {
	seen := map[string]bool{}
	for _, dir := range dirs {
		device, err := DeviceOf(dir)
		if err != nil {
			return s, err
		}
		if !seen[device] {
			seen[device], s.Claims = true, append(s.Claims, h.claims[device]...)
		}
	}
	return (&Holdings{state: h.state, claims: map[string][]predecessor.Claim{"": s.Claims}}).State(""), nil
}

// Delegated returns the inode numbers of the files on a device that clients have delegations for.
func (h *Holdings) Delegated(device string) map[uint64]bool {
	numbers := map[uint64]bool{}
	for _, c := range h.claims[device] {
		if c.Kind == predecessor.ReadDelegation || c.Kind == predecessor.WriteDelegation {
			numbers[c.Number] = true
		}
	}
	return numbers
}

// Connection is a TCP connection to the server.
type Connection struct {
	Server netip.AddrPort `json:"server"`
	Client netip.AddrPort `json:"client"`

	unsent bool // some reply has not left yet
}

// Connections returns the connections to the server's NFS ports.
func Connections() []Connection { return sockets(unix.BPF_TCP_ESTABLISHED, nfsPorts()) }
