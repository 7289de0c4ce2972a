package alert

import "holdfast/client/api"

// pairSplit reports that both nodes of a pair have continued alone.
var pairSplit = eachNodeFault(api.FaultPairSplit, func(fault *api.Fault) api.Alert {
	// The names are sorted so that both nodes' faults give the same text.
	nodes := min(fault.Node, fault.Peer) + " and " + max(fault.Node, fault.Peer)
	return api.Alert{
		Text:   "nodes " + nodes + " have both continued alone, so their data may have diverged",
		Remedy: "Immediately stop holdfast-groups on one of them, and back up that node's volumes",
		Detail: "On one node, stop holdfast-groups, " +
			"back up its volumes (`holdfast backup run VOLUME --repository DIR --as-is`) and stop holdfast. " +
			"Then run `holdfast node replace NODE` on the other",
	}
})

// pairBehind reports a node of a pair that cannot continue, because its silent peer may have newer
// data.
func pairBehind(status *view, found func(api.Alert)) {
	find := eachNodeFault(api.FaultPairBehind, func(fault *api.Fault) api.Alert {
		return api.Alert{
			Text:   "node " + fault.Node + " cannot continue alone because node " + fault.Peer + " may have newer data",
			Remedy: status.startOrRecoverRemedy([]string{fault.Peer}),
			Detail: "It may have newer data for " + fault.Detail,
		}
	})
	find(status, found)
}

const codeFencing = "pair-fencing"

// pairFencing reports a node of a pair that is fencing its peer.
func pairFencing(status *view, found func(api.Alert)) {
	find := eachNodeFault(api.FaultPairFencing, func(fault *api.Fault) api.Alert {
		remedy := "Wait or, if you are sure that the machine is powered off, run `holdfast node confirm-off " +
			fault.Peer + "`"
		remedy = status.remedyUnlessRunning(fault.Peer, remedy)
		if fault.Detail != "" {
			// Detail names the shared disk that is the fencing device. An administrator's
			// confirmation cannot replace fencing a disk.
			remedy = "Wait or, if nothing changes, check the path to " + fault.Detail
		}

		return api.Alert{
			Text: "node " + fault.Node + " is fencing node " + fault.Peer + ", which has not responded since " +
				date(status.Time.Add(-fault.For)),
			Remedy: remedy,
		}
	})
	find(status, found)
}
