package alert

import "holdfast/client/api"

// eachSetting builds a rule for a kind of fault that both volumes and nodes can have.
func eachSetting(kind api.FaultKind, text func(f *api.Fault) string) func(s *view, found func(api.Alert)) {
	ofVolumes := eachFault(kind, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
		return api.Alert{Text: text(f), Remedy: explain(v.Name), Detail: f.Detail}
	})
	ofNodes := eachNodeFault(kind, func(f *api.Fault) api.Alert {
		return api.Alert{Text: text(f), Remedy: explain(f.Node), Detail: f.Detail}
	})
	return func(s *view, found func(api.Alert)) {
		ofVolumes(s, found)
		ofNodes(s, found)
	}
}

func shutOut(f *api.Fault) string {
	return "new clients cannot connect to " + f.Setting + " on node " + f.Node
}

func notInEffect(f *api.Fault) string {
	if f.Node != "" {
		return f.Setting + " is not in effect on node " + f.Node
	}
	return f.Setting + " is not in effect"
}
