package alert

import "holdfast/internal/admin/api"

var pairSplit = eachNodeFault(api.FaultPairSplit, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "nodes " + min(f.Node, f.Peer) + " and " + max(f.Node, f.Peer) + " HAVE BOTH GONE ON ALONE, and each may have data that the other lacks",
		Cure: "Stop holdfast-groups on one of them at once, save its volumes (`holdfast backup --as-is`), and stop holdfast there. Then replace that node: `holdfast node replace` on the other",
	}
})

var pairWaits = eachNodeFault(api.FaultPairWaits, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " was alone before it started, and waits for node " + f.Peer,
		Cure: "Start node " + f.Peer + ". Or, if that machine is certainly off: `holdfast node confirm-off " + f.Peer + "`",
	}
})

var pairBehind = eachNodeFault(api.FaultPairBehind, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " does not go on alone: node " + f.Peer + " may have newer data of " + f.Detail,
		Cure: "If node " + f.Peer + " runs, ask there, and mend the network. Otherwise start it. Only if it is lost for good: `holdfast recover`",
	}
})

var pairStuck = eachNodeFault(api.FaultPairStuck, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " cannot fence node " + f.Peer + ", which is silent: " + f.Detail,
		Cure: "It tries on. If that machine is certainly off: `holdfast node confirm-off " + f.Peer + "`",
	}
})

const codeFencing = "pair-fencing"

func pairFencing(s *view, found func(api.Alert)) {
	eachNodeFault(api.FaultPairFencing, func(f *api.Fault) api.Alert {
		cure := "that machine is certainly off: `holdfast node confirm-off " + f.Peer + "`"
		if f.Detail != "" {
			cure = "nothing changes, look at the way to " + f.Detail // no person's word stands for a disk
		}
		return api.Alert{
			Text: "node " + f.Node + " is fencing node " + f.Peer + ", which has been silent since " + date(s.Time.Add(-f.For)),
			Cure: "It waits for its turn, then for the device. If that takes long and " + cure,
		}
	})(s, found)
}

var pairAlone = eachNodeFault(api.FaultPairAlone, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " goes on without node " + f.Peer,
		Cure: "Bring node " + f.Peer + " back: it catches up by itself. Do not restart node " + f.Node + " before that",
	}
})

var pairUnready = eachNodeFault(api.FaultPairUnready, func(f *api.Fault) api.Alert {
	return api.Alert{Text: "node " + f.Node + " could not go on if node " + f.Peer + " were lost: " + f.Detail}
})
