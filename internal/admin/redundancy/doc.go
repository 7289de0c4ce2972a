// Package redundancy answers three questions about a volume's copies: whether a copy counts,
// whether it may stop, and whether it may be discarded. Its functions are pure, and each "no" comes
// with a reason.
//
// # Evidence
//
// Only a volume's leader knows which copies work. A node that is running proves nothing, because
// its disk may hang. Raft's core decides which members have all data (core.PeerStatus.Complete),
// the leader publishes that in api.ReplicaStatus, and this package draws the conclusions. An answer
// is as old as the status that it was drawn from, so ask directly before acting.
//
// # Who asks what
//
//	caller                            function         what is at stake
//	safety rating, what-if, alerts    Counts           only what the status says
//	standby, shutdown, upgrade        MayStop          service, until the node returns
//	a move to another disk            MayRestart       service, for a moment
//	automatic rebuild                 MayRebuild       data
//	removal of a failed disk          MayGiveUp        data, on the administrator's word
//	fewer copies                      Flaws            which copies remain
//	removal of a copy or a node       JudgeRemaining   data
//	a node that has left a volume     MayDelete        the files
//
// # Why the answers differ
//
//   - A rating tolerates a few seconds of lag, or it would flicker under load. A decision does not.
//   - A restart is allowed when all other copies work, even if they are no majority. Waiting would
//     not improve on that, and a volume with one or two copies could never change its disk. Nor
//     does it wait for a copy on a full disk, whose remedy is the same move. A stopped node may
//     stay away, so MayStop makes neither exception.
//   - No administrator confirms an automatic rebuild, so all other members must be above suspicion,
//     and a majority is not enough.
//   - A failed disk's copy is already out of service. Giving it up needs only proof that it is not
//     the last current one: another node serves the volume.
//   - The removal of a working copy destroys the only source from which unnoticed damage in the
//     others could be repaired. Being in sync is therefore not enough: the leader verifies the
//     checksums of the remaining copies first (volumeserver/retire.go).
//   - MayDelete reads no status. The cluster has already decided, by one of the rules above, and
//     its state records whether the files are still wanted.
//
// Two decisions are made elsewhere, because they cannot use a leader's status. Recovery has no
// leader, so each copy describes its own log (volumeserver.Server.Completeness), and node/recovery
// chooses the newest. Raft's core changes the voters and the leader between two entries, and so
// reads its own, fresher record of the same facts.
package redundancy

import "fmt"

// Answer is the answer to one of this package's questions.
type Answer struct {
	Yes bool
	// Why is the reason for a "no", as a clause that can follow "because".
	Why string
}

var yes = Answer{Yes: true}

func no(format string, args ...any) Answer { return Answer{Why: fmt.Sprintf(format, args...)} }
