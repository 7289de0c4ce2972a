package alert

import "holdfast/internal/admin/api"

// eachSetting builds a rule for a kind of fault that both volumes and nodes can have.
func eachSetting(kind api.FaultKind, one func(f *api.Fault) api.Alert) func(s *view, found func(api.Alert)) {
	ofVolumes, ofNodes := eachFault(kind, func(_ *api.VolumeStatus, f *api.Fault) api.Alert { return one(f) }), eachNodeFault(kind, one)
	return func(s *view, found func(api.Alert)) {
		ofVolumes(s, found)
		ofNodes(s, found)
	}
}

func shutOut(f *api.Fault) api.Alert {
	return api.Alert{Text: "new clients cannot connect to " + f.Setting + " on node " + f.Node + ": " + f.Detail}
}

func notInEffect(f *api.Fault) api.Alert {
	where := ""
	if f.Node != "" {
		where = " on node " + f.Node
	}
	return api.Alert{Text: f.Setting + " is not in effect" + where + ": " + f.Detail}
}
