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

// defaultLeaseSeconds is the server's default lease time in seconds. It is also the least grace
// period, because the clients of NFSv3 have no lease.
const defaultLeaseSeconds = 90

// file is a file as the kernel's tables of locks write it.
type file struct {
	device string
	ino    uint64
}

// Holdings is what the server's clients hold. It is exact only behind a closed Gate.
type Holdings struct {
	state   predecessor.State              // without its claims
	claims  map[string][]predecessor.Claim // by device
	lockers map[file][]netip.Addr          // the NFSv4 clients that have locked a file, now or earlier
}

// ReadHoldings reads the server's tables.
func ReadHoldings(ctx context.Context) (*Holdings, error) {
	holdings := &Holdings{claims: map[string][]predecessor.Claim{}, lockers: map[file][]netip.Addr{}}
	lease := uint32(parseNumber(read(nfsdDir + "nfsv4leasetime")))
	holdings.state = predecessor.State{
		Stopped:      time.Now().UnixNano(),
		GraceSeconds: max(defaultLeaseSeconds, lease),
		LeaseSeconds: lease,
	}

	dirs, err := os.ReadDir(nfsdDir + "clients") // since Linux 5.3
	// In its own grace period, the server has not heard from all of its clients yet.
	holdings.state.ClientsKnown = err == nil && !inAnyGrace()
	// A container sees neither the server's threads nor the locks that they have set.
	holdings.state.ClaimsKnown = holdings.state.ClientsKnown && len(threads()) > 0
	for _, dir := range dirs {
		if err := holdings.readClient(filepath.Join(nfsdDir, "clients", dir.Name())); err != nil {
			return nil, err
		}
	}

	connections := Connections()
	monitored := holdings.addMonitored(ctx, connections)
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return nil, err
	}
	holdings.addLocks(string(locks), monitored, ownerOf)

	for _, conn := range connections {
		holdings.addConnection(conn.Client)
	}
	return holdings, nil
}

// inAnyGrace reports whether the server is in the grace period of either protocol.
func inAnyGrace() bool {
	if InGrace("3") {
		return true
	}
	return serves("4") && InGrace("4")
}

// readClient adds the NFSv4 client that a directory of the kernel describes.
func (h *Holdings) readClient(dir string) error {
	info, infoErr := os.ReadFile(filepath.Join(dir, "info"))
	states, statesErr := os.ReadFile(filepath.Join(dir, "states"))
	if err := errors.Join(infoErr, statesErr); err != nil {
		if _, statErr := os.Stat(dir); statErr != nil {
			return nil // the client has gone in the meantime
		}
		return err
	}

	h.addClient(string(info), string(states))
	return nil
}

// addConnection notes the port that a client is connected from, and adds the client if it is new.
func (h *Holdings) addConnection(from netip.AddrPort) {
	i := slices.IndexFunc(h.state.Clients, func(client predecessor.Client) bool { return client.Addr == from.Addr() })
	if i < 0 {
		i = len(h.state.Clients)
		h.state.Clients = append(h.state.Clients, predecessor.Client{Addr: from.Addr()})
	}
	h.state.Clients[i].Ports = append(h.state.Clients[i].Ports, from.Port())
}

var (
	infoLine  = regexp.MustCompile(`(?m)^([a-z ]+): (.*)$`)
	stateLine = regexp.MustCompile(`(?m)^- 0x\w+: \{ type: (\w+),(?: access: ([-rw]+),)?(?: deny: ([-rw]+),)?` +
		` superblock: "(\w+:\w+):(\d+)"`)
	// A request that waits has an arrow before its type.
	lockLine = regexp.MustCompile(`(?m)^\d+: (?:POSIX|OFDLCK) +\w+ +(READ|WRITE) +(-?\d+) (\w+:\w+):(\d+) (\d+) `)
)

// addClient adds an NFSv4 client, given the files that describe it.
func (h *Holdings) addClient(info, states string) {
	field := map[string]string{}
	for _, match := range infoLine.FindAllStringSubmatch(info, -1) {
		field[match[1]] = match[2]
	}

	from, err := netip.ParseAddrPort(strings.Trim(field["address"], `"`))
	if err != nil {
		// There is a client that cannot be recorded, so neither list is complete.
		h.state.ClientsKnown = false
		h.state.ClaimsKnown = false
		return
	}
	addr := from.Addr().Unmap().WithZone("")
	if field["status"] == "unconfirmed" || addr == probeAddr {
		return
	}

	owner, _ := strconv.Unquote(field["name"]) // without it, the address identifies the client
	client := predecessor.Client{Addr: addr, Version: "4." + field["minor version"], Owner: []byte(owner)}
	h.state.Clients = append(h.state.Clients, client)
	h.addStates(addr, states)
}

// addStates adds the share reservations and delegations of the NFSv4 client at addr, and notes
// which files it has locked.
func (h *Holdings) addStates(addr netip.Addr, states string) {
	for _, match := range stateLine.FindAllStringSubmatch(states, -1) {
		kind, access, deny := match[1], match[2], match[3]
		held := file{device: match[4], ino: parseNumber(match[5])}

		claim := predecessor.Claim{Number: held.ino, Client: addr}
		switch {
		case kind == "lock" && !slices.Contains(h.lockers[held], addr):
			// This table lacks the ranges, so addLocks makes the claims from /proc/locks.
			h.lockers[held] = append(h.lockers[held], addr)
		case kind == "open" && strings.Trim(deny, "-") != "":
			claim.Kind = predecessor.Share
		case kind == "deleg" && strings.Contains(access, "w"):
			claim.Kind = predecessor.WriteDelegation
		case kind == "deleg":
			claim.Kind = predecessor.ReadDelegation
		}
		if claim.Kind != "" {
			h.claims[held.device] = append(h.claims[held.device], claim)
		}
	}
}

// addMonitored adds the NFSv3 clients that statd monitors because they have used locks, and returns
// their addresses. connections are the server's, and show which hosts are certainly clients.
func (h *Holdings) addMonitored(ctx context.Context, connections []Connection) (hosts []netip.Addr) {
	// Statd also monitors the servers that this machine has mounted. A notification would make them
	// drop its locks.
	mounts, _ := procfs.GetMounts()
	isServer := func(addr netip.Addr) bool {
		mounted := slices.ContainsFunc(mounts, func(mount *procfs.MountInfo) bool {
			return mount.SuperOptions["addr"] == addr.String()
		})
		isClient := slices.ContainsFunc(connections, func(conn Connection) bool { return conn.Client.Addr() == addr })
		return mounted && !isClient
	}

	debian, _ := filepath.Glob(stateDir + "sm/*")
	redHat, _ := filepath.Glob(stateDir + "statd/sm/*")
	for _, name := range append(debian, redHat...) {
		for line := range strings.Lines(read(name)) {
			// A record ends with the names of the monitored host and of this machine.
			fields := strings.Fields(line)
			if len(fields) != 7 {
				continue
			}
			hostName, ownName := fields[5], fields[6]

			limited, cancel := context.WithTimeout(ctx, time.Second) // the clients are waiting
			addrs, err := platform.Lookup(limited, hostName)
			cancel()
			if err != nil {
				h.state.ClientsKnown = false
			}

			for _, addr := range addrs {
				addr = addr.Unmap().WithZone("")
				if !slices.Contains(hosts, addr) && !isServer(addr) {
					hosts = append(hosts, addr)
					h.state.Clients = append(h.state.Clients, predecessor.Client{Addr: addr, Version: "3"})
				}
			}
			if !slices.Contains(h.state.StatdNames, ownName) {
				h.state.StatdNames = append(h.state.StatdNames, ownName)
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

// ownerOf returns what has set a lock on a file, given the process ID that /proc/locks shows.
func ownerOf(pid string, locked file) owner {
	if read("/proc/"+pid+"/comm") == "nfsd" {
		return nfsdOwner
	}

	// The process ID does not suffice, because some kernels show the one that a client has sent.
	open, _ := filepath.Glob("/proc/" + pid + "/fdinfo/*")
	fileID := fmt.Sprintf(" %s:%d ", locked.device, locked.ino)
	for _, info := range open {
		if strings.Contains(read(info), fileID) {
			return localOwner
		}
	}
	return unknownOwner
}

// addLocks adds the byte-range locks in locks, the text of /proc/locks, which does not name their
// clients. monitored has the NFSv3 clients that may hold any. A lock is attributed to a client only
// if no other client can hold it, because the volume stops waiting for the lock once that client
// has finished reclaiming.
func (h *Holdings) addLocks(locks string, monitored []netip.Addr, ownerOf func(pid string, f file) owner) {
	for _, match := range lockLine.FindAllStringSubmatch(locks, -1) {
		write := match[1] == "WRITE"
		pid := match[2]
		locked := file{device: match[3], ino: parseNumber(match[4])}
		offset := parseNumber(match[5])

		// The threads of nfsd set the locks of NFSv4. One of unknown origin may also belong to any
		// of the monitored NFSv3 clients.
		candidates := h.lockers[locked]
		switch ownerOf(pid, locked) {
		case localOwner:
			continue
		case unknownOwner:
			candidates = slices.Concat(candidates, monitored)
		}
		var client netip.Addr
		if len(candidates) == 1 && h.state.ClientsKnown {
			client = candidates[0]
		}

		claim := predecessor.Lock(locked.ino, client, offset, write)
		h.claims[locked.device] = append(h.claims[locked.device], claim)
	}
}

// State returns all clients, with the locks, share reservations and delegations that they hold on
// one file system. device is a result of DeviceOf.
func (h *Holdings) State(device string) predecessor.State {
	return h.stateWith(h.claims[device])
}

// stateWith returns the clients with the given claims. It marks a list that is too long as unknown.
func (h *Holdings) stateWith(claims []predecessor.Claim) predecessor.State {
	state := h.state
	if len(state.Clients) > predecessor.MaxClients {
		// Only those of NFSv3 are kept, because they reclaim nothing unless they are notified.
		notV3 := func(client predecessor.Client) bool { return client.Version != "3" }
		kept := slices.DeleteFunc(slices.Clone(state.Clients), notV3)
		state.Clients = kept[:min(len(kept), predecessor.MaxClients)]
		state.ClientsKnown = false
	}

	state.ClaimsKnown = state.ClaimsKnown && len(claims) <= predecessor.MaxClaims
	if state.ClaimsKnown {
		state.Claims = claims
	}
	return state
}

// DeviceOf returns Identity.Device for a directory.
func DeviceOf(dir string) (string, error) {
	var id Identity
	err := id.findMounts(dir)
	return id.Device, err
}

// StateOf is like State for the file systems of some directories.
func (h *Holdings) StateOf(dirs []string) (predecessor.State, error) {
	var claims []predecessor.Claim
	seen := map[string]bool{}
	for _, dir := range dirs {
		device, err := DeviceOf(dir)
		if err != nil {
			return predecessor.State{Claims: claims}, err
		}
		if !seen[device] {
			seen[device] = true
			claims = append(claims, h.claims[device]...)
		}
	}
	return h.stateWith(claims), nil
}

// Delegated returns the inode numbers of the files on a device that clients have delegations for.
func (h *Holdings) Delegated(device string) map[uint64]bool {
	numbers := map[uint64]bool{}
	for _, claim := range h.claims[device] {
		if claim.Kind == predecessor.ReadDelegation || claim.Kind == predecessor.WriteDelegation {
			numbers[claim.Number] = true
		}
	}
	return numbers
}

// Connection is a TCP connection to the server.
type Connection struct {
	Server netip.AddrPort `json:"server"`
	Client netip.AddrPort `json:"client"`

	hasUnsentReply bool // some reply has not left yet
}

// Connections returns the connections to the server's NFS ports.
func Connections() []Connection { return sockets(unix.BPF_TCP_ESTABLISHED, nfsPorts()) }
