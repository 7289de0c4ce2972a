package alert

import "holdfast/client/api"

var pairSplit = eachNodeFault(api.FaultPairSplit, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text:   "nodes " + min(f.Node, f.Peer) + " and " + max(f.Node, f.Peer) + " have both continued alone, so their data may have diverged",
		Remedy: "Immediately stop holdfast-groups on one of them, and back up that node's volumes",
		Detail: "On one node, stop holdfast-groups, back up its volumes (`holdfast backup run VOLUME --repository DIR --as-is`) and stop holdfast. Then run `holdfast node replace NODE` on the other",
	}
})

func pairBehind(s *view, found func(api.Alert)) {
	eachNodeFault(api.FaultPairBehind, func(f *api.Fault) api.Alert {
		return api.Alert{
			Text:   "node " + f.Node + " cannot continue alone because node " + f.Peer + " may have newer data",
			Remedy: s.startOrRecover([]string{f.Peer}),
			Detail: "It may have newer data for " + f.Detail,
		}
	})(s, found)
}

const codeFencing = "pair-fencing"

func pairFencing(s *view, found func(api.Alert)) {
	eachNodeFault(api.FaultPairFencing, func(f *api.Fault) api.Alert {
		remedy := "Wait or, if you are sure that the machine is powered off, run `holdfast node confirm-off " + f.Peer + "`"
		remedy = s.unlessRunning(f.Peer, remedy)
		if f.Detail != "" {
			remedy = "Wait or, if nothing changes, check the path to " + f.Detail // an administrator's confirmation cannot replace fencing a disk
		}
		return api.Alert{
			Text:   "node " + f.Node + " is fencing node " + f.Peer + ", which has not responded since " + date(s.Time.Add(-f.For)),
			Remedy: remedy,
		}
	})(s, found)
}
