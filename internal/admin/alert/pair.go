package alert

import "holdfast/client/api"

// pairSplit reports that both nodes of a pair have continued alone.
var pairSplit = eachNodeFault(api.FaultPairSplit, func(fault *api.Fault) finding {
	// The names are sorted so that both nodes' faults give the same text.
	both := []string{min(fault.Node, fault.Peer), max(fault.Node, fault.Peer)}
	return finding{
		Text: "nodes " + both[0] + " and " + both[1] + " have both continued alone, so their data may have diverged",
		Remedy: join(
			other("Immediately stop holdfast-groups on one of them", both...).when(api.IfWanted),
			other(", and back up that node's volumes", both...),
		),
		Detail: "On one node, stop holdfast-groups, " +
			"back up its volumes (`holdfast backup run VOLUME --repository DIR --as-is`) and stop holdfast. " +
			"Then run `holdfast node replace NODE` on the other",
	}
})

// pairBehind reports a node of a pair that cannot continue, because its silent peer may have newer
// data.
func pairBehind(status *view, found func(finding)) {
	find := eachNodeFault(api.FaultPairBehind, func(fault *api.Fault) finding {
		return finding{
			Text:   "node " + fault.Node + " cannot continue alone because node " + fault.Peer + " may have newer data",
			Remedy: status.startOrRecoverRemedy([]string{fault.Peer}),
			Detail: "It may have newer data for " + fault.Detail,
		}
	})
	find(status, found)
}

const codeFencing = "pair-fencing"

// pairFencing reports a node of a pair that is fencing its peer.
func pairFencing(status *view, found func(finding)) {
	find := eachNodeFault(api.FaultPairFencing, func(fault *api.Fault) finding {
		remedy := join(wait("Wait"), confirmOffRemedy("the machine", fault.Peer))
		remedy = status.remedyUnlessRunning(fault.Peer, remedy)
		if fault.Detail != "" {
			// Detail names the shared disk that is the fencing device. An administrator's
			// confirmation cannot replace fencing a disk.
			remedy = join(
				wait("Wait"),
				checkDisk(" or, if nothing changes, check the path to "+fault.Detail, fault.Node).when(api.IfPersists),
			)
		}

		return finding{
			Text: "node " + fault.Node + " is fencing node " + fault.Peer + ", which has not responded since " +
				date(status.Time.Add(-fault.For)),
			Remedy: remedy,
		}
	})
	find(status, found)
}
