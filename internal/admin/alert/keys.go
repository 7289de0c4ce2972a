package alert

import (
	"time"

	"holdfast/client/api"
)

// authorityMargin is how long before its end the expiry of the cluster's authority is announced.
const authorityMargin = 365 * 24 * time.Hour

// oldKeys reports the nodes that have missed a rotation, which may include the queried node.
func oldKeys(status *view, found func(api.Alert)) {
	const missed = " is shut out, because it has missed the replacement of the cluster's keys"
	const caution = "Readmit it only if its disks have not been in the wrong hands"

	if len(status.nodesIn(api.NodeNewKeys)) > 0 {
		found(api.Alert{
			Node:     status.Node,
			Severity: certSeverity(status),
			Text:     "node " + status.Node + missed,
			Remedy:   "Run `holdfast node readmit " + status.Node + "` on another data node",
			Detail:   caution,
		})
	}

	for _, name := range status.nodesIn(api.NodeOldKeys) {
		found(api.Alert{
			Node:   name,
			Text:   "node " + name + missed,
			Remedy: "Run `holdfast node readmit " + name + "`",
			Detail: caution,
		})
	}
}

// rotationUnfinished reports that the cluster still accepts what its former keys have issued.
func rotationUnfinished(status *view, found func(api.Alert)) {
	if status.Authority.AcceptsOld {
		found(api.Alert{
			Text: "certificates, passwords and tokens from before " + date(status.Authority.Rotated) +
				" are still accepted",
			Remedy: "Replace those that `holdfast cert rotate --dry-run` lists, " +
				"then run `holdfast cert rotate --finish`",
		})
	}
}

// authorityExpiring announces the end of the cluster's authority, after which no two nodes connect.
func authorityExpiring(status *view, found func(api.Alert)) {
	expires := status.Authority.Expires
	if !expires.IsZero() && expires.Sub(likelyTime(status.Status)) < authorityMargin {
		found(api.Alert{
			Text:   "the cluster's certificate authority expires on " + date(expires),
			Remedy: "Run `holdfast cert rotate` before then",
		})
	}
}
