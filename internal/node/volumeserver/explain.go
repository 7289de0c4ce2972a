package volumeserver

import (
	"net/http"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/node/placement"
)

// Explain reports why this node leads the volume, and the volume's events.
func (s *Server) Explain() (api.Explanation, error) {
	state := s.host.State()
	v := state.VolumeByID(s.number)
	if v == nil {
		return api.Explanation{}, api.Errorf(http.StatusNotFound, "volume %s is being deleted", s.name)
	}
	e := api.Explanation{Volume: s.name, Leader: s.node.Name, Members: s.members(v), Events: []cluster.Event{}}
	st := s.replica.Status()
	f := s.factsOf(state, v, &st)
	e.Placement = s.placer.explain(f)
	for _, m := range f.Others {
		if name := state.NodeName(m.Node); m.Reasons != placement.Witness {
			e.Successors = append(e.Successors, api.Successor{Node: name, Reasons: m.Reasons.Explain(name, v.Spec.Mounts()[0])})
		}
	}
	if len(v.Former) > 0 {
		e.Plan = "its copies are moving"
	}
	for _, ev := range state.Events {
		if ev.Volume == s.name || v.OnGroup() && ev.Group == v.Spec.Group {
			e.Events = append(e.Events, ev)
			if ev.Kind == cluster.EventMove {
				e.Since = ev.Time
			}
		}
	}
	return e, nil
}
