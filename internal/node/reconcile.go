package node

import (
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/wire/rpc"
)

// ReconcileRetry is the delay before retrying a volume that failed to start.
const ReconcileRetry = 2 * time.Second

// follow reconciles the node with the cluster state until the node stops.
func (n *Node) follow() {
	for n.ctx.Err() == nil {
		changed := n.cluster.Changes.Next()
		if err := n.reconcile(); vfs.Exhausted(err) {
			n.log.Warn("the node is out of file descriptors or memory; retrying", "err", err)
		} else if err != nil {
			n.fail(err)
			return
		}
		wait.AtMost(n.ctx, wait.UntilBeat(ReconcileRetry), changed)
	}
}

// reconcile updates the node's peers and replicas to match the cluster state, and saves that state.
// An error stops the node, except that follow retries after a lack of file descriptors or memory.
func (n *Node) reconcile() error {
	state, index := n.cluster.StateAndIndex()
	n.raftPeers.updateTransport(n.ctx, state)
	if state.ID == "" {
		return nil // there is no state yet
	}

	n.applyTiming(state)
	n.applyMembership(state)
	n.nodePorts.CloseStale(state)
	if err := n.replicas.reconcile(state, index); err != nil {
		return err
	}
	n.nodePorts.OpenMissing(n.ctx, state)
	n.mapPorts()
	return nil
}

// mapPorts registers the service ports of each volume address with the port mapper, for NFSv3
// clients. The addresses need not be on this node.
func (n *Node) mapPorts() {
	var mappings []portmap.Mapping
	for _, server := range n.servers() {
		for _, mount := range server.FloatingMounts() {
			port := mount.Addr.Port() // a volume serves all protocols on its NFS port
			mappings = append(mappings, portmap.Mapping{Addr: mount.Addr.Addr(), Services: portmap.NFS(port, port)})
		}
	}

	slices.SortFunc(mappings, func(a, b portmap.Mapping) int { return a.Addr.Compare(b.Addr) })
	n.portmap.Set(mappings)
}

// lockerFaults reports a fault if rpcbind directs clients to this machine's own lock manager or
// status monitor instead of Holdfast's.
func (n *Node) lockerFaults() []api.Fault {
	programNames := map[uint32]string{rpc.ProgNLM: "the lock manager", rpc.ProgNSM: "the status monitor"}
	var names []string
	for _, prog := range n.portmap.OccupiedPrograms() {
		names = append(names, programNames[prog])
	}

	if len(names) == 0 {
		return nil
	}
	return []api.Fault{n.fault(api.FaultLockers, strings.Join(names, " and "))}
}

// applyMembership closes the connections of refused peers and updates this node's election priority
// in each group.
func (n *Node) applyMembership(state *cluster.State) {
	n.mux.Disconnect(n.gatekeeper.evicts)
	n.dialer.Disconnect(func(peer identity.Peer) bool { return state.Rotation.IsOld(peer.Generation) })

	self := state.Node(n.id.Node)
	if self == nil {
		return
	}

	willingToLead := !self.Standby && !self.Leaving
	for _, member := range n.replicas.all() {
		raft := member.Raft()
		leaderless := raft.Status().Leader == 0
		if leaderless && willingToLead {
			// Until a leader is elected, keep the low priority that ensureReplica gives to nodes
			// other than the volume's home.
			continue
		}
		raft.SetLowPriority(member.LowPriority())
	}
}
