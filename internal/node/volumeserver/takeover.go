package volumeserver

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/volume"
)

// takeoverTimeout is how long a new leader waits for its predecessor to record why the volume
// moved. After that, the new leader records the move itself.
const takeoverTimeout = 2 * time.Second

// formerRetention is how long a leader keeps the record of clients' connections to earlier leaders.
// The leader wakes those clients within seconds, but if it fails soon afterward, the next leader
// must wake them again.
const formerRetention = time.Minute

// forgetFormer waits for formerRetention and then removes clients' connections to earlier leaders
// from the replicated state. It returns early if ctx is canceled, which happens when this node
// loses leadership. The second argument is the result of volume.FormerClients at the start of the
// leadership.
func (ld *leadership) forgetFormer(ctx context.Context, former []byte) {
	for wait.Pause(ctx, formerRetention); ctx.Err() == nil; wait.Pause(ctx, formerRetention) {
		if ld.gate.Command(volume.EntryClient, netip.AddrPort{}, former) == nil {
			return
		}
	}
}

// recordTakeover records an event if this node became the leader because the previous leader
// failed, rather than through a transfer. The second argument is the last leader known to this
// node, or 0. ctx is done when this node loses leadership.
func (ld *leadership) recordTakeover(ctx context.Context, from uint64) {
	for complained := false; ctx.Err() == nil; {
		wait.Pause(ctx, takeoverTimeout)
		state := ld.host.State()
		was := lastMove(state, ld.name)
		if was == "" && from != 0 {
			was = ld.nodeName(from)
		}
		if ctx.Err() != nil || was == "" || was == ld.node.Name {
			return
		}
		note := cluster.Event{Kind: cluster.EventMove, Volume: ld.name, Node: ld.node.Name, Text: fmt.Sprintf("took over from %s, which %s", was, ld.fate(state, was))}
		if _, err := ld.host.Do(ctx, ld.node.Name, cluster.Command{Note: &note}); err == nil {
			return
		} else if ctx.Err() == nil && !complained {
			complained = true
			ld.log.Info("failed to record a takeover; retrying", "err", err)
		}
	}
}

// lastMove returns the node that led a volume after its last recorded move, or "" if there is none.
// It falls back to the events.
func lastMove(state *cluster.State, volume string) string {
	if v := state.Volume(volume); v != nil && v.LastLeader != 0 {
		return state.NodeName(v.LastLeader)
	}
	for i := len(state.Events) - 1; i >= 0; i-- {
		if e := &state.Events[i]; e.Kind == cluster.EventMove && e.Volume == volume {
			return e.Node
		}
	}
	return ""
}

// fate describes what happened to a former leader, as this node sees it.
func (ld *leadership) fate(state *cluster.State, name string) string {
	n := state.NodeNamed(name)
	if n == nil {
		return "is no longer in the cluster"
	}
	status := ld.replica.Status()
	switch {
	case status.ResignedFrom.Node() != n.Number:
	case status.ResignedDisk:
		return "stepped down because its disk hung"
	default:
		return "stepped down because it could not serve"
	}
	for _, p := range status.Peers {
		if p.ID.Node() == n.Number && p.Active {
			return "was stopped or could not reach the other nodes, and is back"
		}
	}
	return "is not responding"
}
