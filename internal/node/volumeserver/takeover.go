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

// takeoverPatience is how long a new leader waits for its predecessor to tell why the volume moved,
// before it tells by itself.
const takeoverPatience = 2 * time.Second

// formerKept is for how long a leader remembers the connections that clients had to earlier ones.
// It wakes those clients within seconds; if it is lost soon after, the next one has to wake them
// still.
const formerKept = time.Minute

// forgetFormer makes the replicated state forget the connections that clients had to earlier
// leaders, unless this node leads no more, which ends ctx. former is what volume.FormerClients said
// at the beginning.
func (s *Server) forgetFormer(ctx context.Context, former []byte) {
	for wait.Pause(ctx, formerKept); ctx.Err() == nil; wait.Pause(ctx, formerKept) {
		if s.gate.Command(volume.EntryClient, netip.AddrPort{}, former) == nil {
			return
		}
	}
}

// noteTakeover writes an event if this node leads although nobody has handed the volume over to it:
// its leader was lost. from is the last leader that this node knows of, 0 if none. ctx ends when
// this node leads no more.
func (s *Server) noteTakeover(ctx context.Context, from uint64) {
	for complained := false; ctx.Err() == nil; {
		wait.Pause(ctx, takeoverPatience)
		state := s.host.State()
		was := lastMove(state, s.name)
		if was == "" && from != 0 {
			was = s.nodeName(from)
		}
		if ctx.Err() != nil || was == "" || was == s.node.Name {
			return
		}
		note := cluster.Event{Kind: cluster.EventMove, Volume: s.name, Node: s.node.Name, Text: fmt.Sprintf("took over from %s, which %s", was, s.fate(state, was))}
		if _, err := s.host.Do(ctx, s.node.Name, cluster.Command{Note: &note}); err == nil {
			return
		} else if ctx.Err() == nil && !complained {
			complained = true
			s.log.Info("a takeover could not be written down; trying on", "err", err)
		}
	}
}

// lastMove names the node that led a volume when a move was written down last, "" if none was. A
// cluster of the last release, or one whose volume has not moved since, has that in its events
// only.
func lastMove(state *cluster.State, volume string) string {
	if v := state.Volume(volume); v != nil && v.Led != 0 {
		return state.NodeName(v.Led)
	}
	for i := len(state.Events) - 1; i >= 0; i-- {
		if e := &state.Events[i]; e.Kind == cluster.EventMove && e.Volume == volume {
			return e.Node
		}
	}
	return ""
}

// fate is what has become of a former leader, as this one sees it.
func (s *Server) fate(state *cluster.State, name string) string {
	n := state.NodeNamed(name)
	if n == nil {
		return "is no node any more"
	}
	status := s.replica.Status()
	switch {
	case status.ResignedFrom.Node() != n.Number:
	case status.ResignedDisk:
		return "gave up the lead, as its disk hung"
	default:
		return "gave up the lead, as it could not serve"
	}
	for _, p := range status.Peers {
		if p.ID.Node() == n.Number && p.Active {
			return "was stopped, or did not reach the others, and is back"
		}
	}
	return "does not answer"
}
