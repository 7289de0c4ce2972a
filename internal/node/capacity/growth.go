package capacity

import (
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
)

// A write that would grow a volume is refused, before it is proposed, if any replica's disk has
// less free space than the volume's reserve, is short of inodes, or has released its ballast. The
// leader learns this from the other replicas' reports.

// ShortNode is a node whose disk keeps a volume from growing.
type ShortNode struct {
	Node   uint64
	Inodes bool // the shortage is of inodes
}

// ShortOfSpace returns the nodes whose replicas have too little space to grow. It considers this
// node (self) and the peers that are in sync. The second argument is this node's disk usage.
func ShortOfSpace(self uint64, have Usage, reserve uint64, peers []replica.PeerStatus) (all []ShortNode) {
	add := func(node uint64, files Inodes) {
		all = append(all, ShortNode{Node: node, Inodes: !files.Enough(files.Reserved())})
	}
	if have.Below(reserve) {
		add(self, have.Inodes)
	}
	for _, p := range peers {
		if r, ok := peerreport.Decode(p.Report); ok && p.InSync && !p.Learner && r.Below {
			add(p.ID.Node(), Inodes{Free: r.Files, Total: r.AllFiles})
		}
	}
	return all
}
