package capacity

import (
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
)

// Growth is refused before it is agreed on, while a copy's disk has less room than the volume's
// reserve, or few inodes, or has needed the ballast. The leader knows from the reports of the
// others.

// Short is a node whose disk keeps a volume from growing.
type Short struct {
	Node   uint64
	Inodes bool // of those it has too few
}

// ShortOfRoom returns the nodes whose copies have too little room for growth: self, whose disk is
// as have says, and those of its peers that are in sync.
func ShortOfRoom(self uint64, have Usage, reserve uint64, peers []replica.PeerStatus) (all []Short) {
	add := func(node uint64, files Inodes) {
		all = append(all, Short{Node: node, Inodes: !files.Enough(files.Reserved())})
	}
	if have.Below(reserve) {
		add(self, have.Inodes)
	}
	for _, p := range peers {
		if r, ok := peerreport.Decode(p.Report); ok && p.InSync && r.Below {
			add(p.ID.Node(), Inodes{Free: r.Files, Total: r.AllFiles})
		}
	}
	return all
}
