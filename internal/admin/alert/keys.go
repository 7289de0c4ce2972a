package alert

import (
	"time"

	"holdfast/client/api"
)

// authorityMargin is how long before its end the expiry of the cluster's authority is announced.
const authorityMargin = 365 * 24 * time.Hour

// oldKeys reports the nodes that have missed a rotation, which may include the queried node.
func oldKeys(status *view, found func(finding)) {
	const missed = " is shut out, because it has missed the replacement of the cluster's keys"
	const caution = "Readmit it only if its disks have not been in the wrong hands"

	if len(status.nodesIn(api.NodeNewKeys)) > 0 {
		found(finding{
			Node:     status.Node,
			Severity: certSeverity(status),
			Text:     "node " + status.Node + missed,
			Remedy:   readmitSelf(status),
			Detail:   caution,
		})
	}

	for _, name := range status.nodesIn(api.NodeOldKeys) {
		// The cluster has no certificate on record by which it could readmit such a node.
		if neverRan := status.NodeNamed(name).Expires.IsZero(); neverRan {
			found(finding{
				Node:   name,
				Text:   "node " + name + missed,
				Remedy: run("It has no data yet, so run ", holdfast("node", "replace", name)),
			})
			continue
		}

		found(finding{
			Node: name,
			Text: "node " + name + missed,
			Remedy: join(
				run("Run ", holdfast("node", "readmit", name)).when(api.IfTrusted),
				prose(", and the command that it prints on that node"),
			),
			Detail: caution,
		})
	}
}

// readmitSelf returns the remedy for a queried node that has old keys. Only a data node can readmit
// it, and the node that has refused its certificate may be a witness.
func readmitSelf(status *view) remedy {
	readmit := holdfast("node", "readmit", status.Node)
	if running := status.dataNodeAmong(status.nodesIn(api.NodeNewKeys)); running != "" {
		return join(run("Run ", readmit.on(running)).when(api.IfTrusted), prose(" on another data node"))
	}

	silent := status.nodesIn(api.NodeSilent)
	return join(
		start("Start another data node", silent...),
		checkNetwork(" or check the network", status.Node),
		run(", and run ", readmit.on(status.dataNodeAmong(silent))).when(api.IfTrusted),
		prose(" there"),
	)
}

// dataNodeAmong returns the first of the named nodes that is a data node, or "".
func (s *view) dataNodeAmong(names []string) string {
	for _, name := range names {
		if node := s.NodeNamed(name); node != nil && !isWitness(node) {
			return name
		}
	}
	return ""
}

// rotationUnfinished reports that the cluster still accepts what its former keys have issued.
func rotationUnfinished(status *view, found func(finding)) {
	if status.Authority.AcceptsOld {
		list := run("", holdfast("cert", "rotate", "--dry-run"))
		found(finding{
			Text: "certificates, passwords and tokens from before " + date(status.Authority.Rotated) +
				" are still accepted",
			Remedy: join(
				other("Replace those that ").after(list),
				run(" lists, then run ", holdfast("cert", "rotate", "--finish")).when(api.IfWanted),
			),
		})
	}
}

// authorityExpiring announces the end of the cluster's authority, after which no two nodes connect.
func authorityExpiring(status *view, found func(finding)) {
	expires := status.Authority.Expires
	if !expires.IsZero() && expires.Sub(likelyTime(status.Status)) < authorityMargin {
		found(finding{
			Text:   "the cluster's certificate authority expires on " + date(expires),
			Remedy: join(run("Run ", holdfast("cert", "rotate")).when(api.IfWanted), prose(" before then")),
		})
	}
}
