package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/vfs"
)

const (
	// peersTimeout is how long `node set --peer` waits for the cluster to record the addresses.
	peersTimeout = 20 * time.Second
	// peerProbeTimeout limits the connection that shows why an address is not recorded.
	peerProbeTimeout = 3 * time.Second
)

// peerChange is one address of `node set --peer`, and what has become of it.
type peerChange struct {
	Node     string `json:"node"`
	Peer     string `json:"peer"`
	Recorded bool   `json:"recorded"`
	// WaitsFor says why the cluster has not recorded the address.
	WaitsFor string `json:"waits_for,omitzero"`

	number uint64
}

// setPeers implements `node set --peer`. Each entry is NAME=HOST[:PORT].
func (m *machine) setPeers(ctx context.Context, entries []string) error {
	if m.o.remoteNode != "" {
		return usagef("--peer changes a node's own files: run the command on that machine, without --node")
	}
	id, err := identity.Load(identity.Dir(m.o.dataDir()))
	if err != nil {
		return err
	}
	state, running, err := m.lastKnownState(ctx)
	if err != nil {
		return err
	}

	changes, err := parsePeers(state, entries)
	if err != nil {
		return withCode(ExitUsage, err)
	}
	restart := false
	if own := slices.IndexFunc(changes, func(c peerChange) bool { return c.number == id.Node }); own >= 0 {
		if err := m.checkOwnPeer(ctx, changes[own].Peer); err != nil {
			return usagef("nothing was changed on node %s: %v", id.Name, err)
		}
		restart = !running || changes[own].Peer != id.PeerAddress
	}

	if err := savePeers(m.o.dataDir(), id, changes); err != nil {
		return fmt.Errorf("save the addresses: %w", err)
	}

	switch {
	case restart && m.serviceInstalled(ctx):
		if err := m.restartService(ctx); err != nil {
			return err
		}
	case restart || !running:
		for i := range changes {
			changes[i].WaitsFor = "the next start of node " + id.Name
		}
		return m.printPeers(changes, "Start or restart holdfast on this machine")
	}

	if err := m.awaitPeers(ctx, id, changes); err != nil {
		return err
	}
	return m.printPeers(changes,
		"Run the same command on the other nodes. If an address is wrong, repeat it here with the right one")
}

// lastKnownState returns the node's view of the cluster state, from its files if it is not running.
func (m *machine) lastKnownState(ctx context.Context) (state *cluster.State, running bool, err error) {
	local := peerapi.NewClient(m.o.dataDir())
	defer local.Close()
	if state, err := promptly(ctx, local.State); err == nil {
		return state, true, nil
	}

	saved, err := cluster.OpenMachine(vfs.OS(), cluster.StateFile(join.Dir(m.o.dataDir())), nil /* changed */)
	if err != nil {
		return nil, false, err
	}
	return saved.State(), false, nil
}

// parsePeers checks the entries of --peer.
func parsePeers(state *cluster.State, entries []string) ([]peerChange, error) {
	var changes []peerChange
	for _, entry := range entries {
		name, given, ok := strings.Cut(entry, "=")
		if !ok {
			return nil, fmt.Errorf("--peer %q names no node: write NAME=HOST[:PORT], such as a=10.1.0.11", entry)
		}
		node := state.NodeNamed(name)
		if node == nil {
			return nil, fmt.Errorf("this machine knows no node %q: correct the name, or leave the node out "+
				"if it joined while this one was down", name)
		}
		peer, err := completePeer(state, node, given)
		if err != nil {
			return nil, fmt.Errorf("the address of node %s: %w", name, err)
		}

		for _, earlier := range changes {
			if earlier.Node == name || earlier.Peer == peer {
				return nil, fmt.Errorf("--peer has both %s=%s and %s=%s: give each node one address of its own",
					earlier.Node, earlier.Peer, name, peer)
			}
		}
		changes = append(changes, peerChange{Node: name, Peer: peer, number: node.Number})
	}
	return changes, nil
}

// completePeer checks a node's new address, and adds its present port if none is given.
func completePeer(state *cluster.State, node *cluster.Node, given string) (string, error) {
	host, port, err := net.SplitHostPort(given)
	if err != nil {
		host = strings.Trim(given, "[]")
		_, port, _ = net.SplitHostPort(node.Peer)
	}
	peer := net.JoinHostPort(host, port)
	if err := cluster.CheckPeer(peer); err != nil {
		return "", err
	}

	ip, err := netip.ParseAddr(host)
	former, _ := netip.ParseAddrPort(node.Peer) // zero for a host name
	switch {
	case err != nil && strings.Trim(host, "0123456789.") == "":
		return "", fmt.Errorf("%s is not a valid IP address", host)
	case ip.IsUnspecified() || (ip.IsLoopback() && !former.Addr().IsLoopback()):
		return "", fmt.Errorf("other nodes cannot reach %s; specify the machine's address in their network", host)
	}
	return peer, cluster.CheckNodeAddress(state, node.Name, peer)
}

// checkOwnPeer returns an error if the other nodes could not reach this one at peer.
func (m *machine) checkOwnPeer(ctx context.Context, peer string) error {
	if err := join.CheckLocal(ctx, peer); err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(peer)
	if _, err := platform.Lookup(ctx, host); err != nil {
		return fmt.Errorf("%w; correct the name, or specify an IP address", err)
	}

	// The file describes another node if --data has selected this one.
	local := m.o.local()
	if local.Data == m.o.dataDir() && !listensAt(local.Listen, peer) {
		return fmt.Errorf("it listens on %s, and not on %s: set `listen: \":%s\"` in %s, and repeat this command",
			local.Listen, peer, port, cmp.Or(m.o.localFile, config.DefaultLocalPath))
	}
	return nil
}

// savePeers leaves the addresses in the data directory, for the node to pick up.
func savePeers(data string, id *identity.Identity, changes []peerChange) error {
	edit := func(moves *join.Moves) {
		for _, change := range changes {
			switch {
			case change.number != id.Node:
				moves.Others[change.number] = change.Peer
			case change.Peer == id.PeerAddress:
				moves.Own = "" // calls off a change that awaits a restart
			default:
				moves.Own = change.Peer
				moves.OwnBefore = id.PeerAddress
			}
		}
	}

	return asOwnerOf(data, func() error {
		disk := &capacity.Disk{Data: data}
		for {
			err := join.EditMoves(data, edit)
			if !capacity.IsFull(err) {
				return err
			}

			// Clients cannot delete anything until the nodes have found each other.
			if freed, dropErr := disk.DropBallast(); !freed || dropErr != nil {
				return errors.Join(err, dropErr)
			}
		}
	})
}

// asOwnerOf calls work with the file permissions of a directory's owner. The service can then use
// the new files, and its symbolic links cannot make root write elsewhere.
func asOwnerOf(dir string, work func() error) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	uid, gid, ok := ownerOf(info)
	if !ok || uid == 0 || os.Geteuid() != 0 {
		return work()
	}

	done := make(chan error)
	go func() {
		// The thread is never unlocked, so no other goroutine gets its permissions.
		runtime.LockOSThread()
		groupErr := unix.Setfsgid(gid)
		userErr := unix.Setfsuid(uid)
		if err := errors.Join(groupErr, userErr); err != nil {
			done <- err
			return
		}
		done <- work()
	}()
	return <-done
}

// awaitPeers gives the cluster some time to record the addresses, and fills in the outcome of each.
func (m *machine) awaitPeers(ctx context.Context, id *identity.Identity, changes []peerChange) error {
	local := client.Local(m.o.dataDir())
	defer local.Close()

	deadline := time.Now().Add(peersTimeout)
	err := m.o.await(ctx, func(ctx context.Context) (string, bool, error) {
		status, err := promptly(ctx, func(ctx context.Context) (api.Status, error) {
			return local.BriefStatus(ctx, true /* local */)
		})
		timedOut := time.Now().After(deadline)
		if err != nil && timedOut {
			return "", false, fmt.Errorf("the addresses are saved, but the node is not responding; "+
				"see its log (journalctl -u holdfast): %w", err)
		}

		for i := range changes {
			node := status.NodeNamed(changes[i].Node)
			changes[i].Recorded = status.ClusterLeader != "" && node != nil && node.Peer == changes[i].Peer
		}
		return "waiting for the cluster to record the addresses", timedOut || allRecorded(changes), nil
	})
	if err != nil {
		return err
	}

	reasons := wait.Each(changes, func(change peerChange) string { return whyUnrecorded(ctx, id, change) })
	for i := range changes {
		changes[i].WaitsFor = reasons[i]
	}
	return nil
}

func allRecorded(changes []peerChange) bool {
	return !slices.ContainsFunc(changes, func(change peerChange) bool { return !change.Recorded })
}

// whyUnrecorded returns peerChange.WaitsFor.
func whyUnrecorded(ctx context.Context, id *identity.Identity, change peerChange) string {
	switch {
	case change.Recorded:
		return ""
	case change.number == id.Node:
		return "a majority of the nodes"
	}

	creds, err := id.Credentials()
	if err != nil {
		return "a usable certificate on this node (" + err.Error() + ")"
	}
	ctx, cancel := context.WithTimeout(ctx, peerProbeTimeout)
	defer cancel()

	dialer := &link.Dialer{Creds: creds}
	conn, err := dialer.Dial(ctx, change.Peer, change.number, link.ProtoAPI)
	if err != nil {
		return "the node to respond there (" + err.Error() + ")"
	}
	conn.Close()
	return "this command to run on that node, and on a majority"
}

// printPeers prints the outcome. next is the advice in case an address is not recorded yet.
func (m *machine) printPeers(changes []peerChange, next string) error {
	err := m.o.print(changes, func() error {
		for _, change := range changes {
			if change.Recorded {
				m.o.sayf("node %s is at %s", change.Node, change.Peer)
			} else {
				m.o.sayf("node %s at %s: waiting for %s", change.Node, change.Peer, api.Printable(change.WaitsFor))
			}
		}
		return nil
	})
	if err != nil || allRecorded(changes) {
		return err
	}
	return withCode(ExitAttention,
		fmt.Errorf("the addresses are saved on this machine, but the cluster has not recorded them all yet. %s", next))
}
