package alert

import "holdfast/client/api"

// groupUnpublished reports running failover groups whose address does not lead to their node.
var groupUnpublished = eachGroup(func(_ *view, group *api.GroupStatus, found func(finding)) {
	for _, publication := range group.Publications {
		if group.State == api.GroupRunning && !publication.Published {
			found(finding{
				For: publication.For,
				Text: "clients cannot reach failover group " + group.Name + " on node " + group.Node +
					", because its address is not published",
				Detail:     publication.String(),
				Remedy:     join(other(fixCause), moveRemedy(group.Name)),
				NamesCause: true,
			})
		}
	}
})

// addressUnverified reports published addresses whose agent is failing.
func addressUnverified(status *view, found func(finding)) {
	const risk = " cannot be verified, and may not follow a failover"

	for i := range status.Volumes {
		volume := &status.Volumes[i]
		publication := volume.Publication
		if publication != nil && publication.Published && publication.Problem != "" {
			found(finding{
				Volume:     volume.Name,
				Node:       volume.Leader,
				For:        publication.For,
				Text:       "the address of the volume" + risk,
				Detail:     publication.String(),
				Remedy:     other(fixCause),
				NamesCause: true,
			})
		}
	}

	for i := range status.Groups {
		group := &status.Groups[i]
		for _, publication := range group.Publications {
			if publication.Published && publication.Problem != "" {
				found(finding{
					Group:      group.Name,
					Node:       group.Node,
					For:        publication.For,
					Text:       "the address of failover group " + group.Name + risk,
					Detail:     publication.String(),
					Remedy:     other(fixCause),
					NamesCause: true,
				})
			}
		}
	}
}
