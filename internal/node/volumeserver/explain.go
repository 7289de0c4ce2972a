package volumeserver

import (
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/node/backing"
	"holdfast/internal/node/placement"
)

// explain implements api.OpExplain.
func (mv *mover) explain() (api.Explanation, error) {
	state := mv.host.State()
	v := state.VolumeByID(mv.number)
	if v == nil {
		return api.Explanation{}, api.Errorf(http.StatusNotFound, "volume %s is being deleted", mv.name)
	}
	e := api.Explanation{Volume: mv.name, Leader: mv.node.Name, Members: mv.members(v), Events: []cluster.Event{}}
	st := mv.replica.Status()
	f := mv.factsOf(state, v, &st)
	e.Placement = mv.placer.explain(f)
	for _, m := range f.Others {
		if name := state.NodeName(m.Node); m.Reasons != placement.Witness {
			e.Successors = append(e.Successors, api.Successor{Node: name, Reasons: m.Reasons.Explain(name, v.Spec.Mounts()[0])})
		}
	}
	if len(v.Former) > 0 {
		e.Plan = "its copies are moving"
	}
	for _, ev := range state.Events {
		if backing.Of(&v.Spec).Concerns(&ev) {
			e.Events = append(e.Events, ev)
			if ev.Kind == cluster.EventMove {
				e.Since = ev.Time
			}
		}
	}
	return e, nil
}
