package alert

import "holdfast/client/api"

// groupUnpublished reports running failover groups whose address does not lead to their node.
var groupUnpublished = eachGroup(func(_ *view, g *api.GroupStatus, found func(api.Alert)) {
	for _, p := range g.Publications {
		if g.State == api.GroupRunning && !p.Published {
			found(api.Alert{
				For:  p.For,
				Text: "clients cannot reach failover group " + g.Name + " on node " + g.Node + ", because its address is not published", Detail: p.String(),
				Remedy: fixCause + ", or try another node with `holdfast move " + g.Name + "`", NamesCause: true,
			})
		}
	}
})

// addressUnverified reports published addresses whose agent is failing.
func addressUnverified(s *view, found func(api.Alert)) {
	const risk = " cannot be verified, and may not follow a failover"
	eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
		if p := v.Publication; p != nil && p.Published && p.Problem != "" {
			found(api.Alert{Node: v.Leader, For: p.For, Text: "the address of the volume" + risk, Detail: p.String(), Remedy: fixCause, NamesCause: true})
		}
	})(s, found)
	for i := range s.Groups {
		g := &s.Groups[i]
		for _, p := range g.Publications {
			if p.Published && p.Problem != "" {
				found(api.Alert{Group: g.Name, Node: g.Node, For: p.For, Text: "the address of failover group " + g.Name + risk, Detail: p.String(), Remedy: fixCause, NamesCause: true})
			}
		}
	}
}
