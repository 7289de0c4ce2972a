package sim

import (
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/transport"
)

// In most runs, leaders may send entries through a cascade. The simulated messages are so small
// that a few clients make a stream.

const (
	cascadeRunChance = 0.75
	zonesChance      = 0.3 // that the nodes of such a run are in different zones
	oldReleaseChance = 0.1 // that one of them does not know the cascade's messages
)

// cascading holds a run's choices that concern the cascade.
type cascading struct {
	allowed bool
	zones   uint64 // how many there are
	oldNode uint64 // or 0
}

func newCascading(world *World) cascading {
	rng := world.stream("cascade")

	// The pinned seeds of the mutations and of targeted tests do not depend on this.
	targeted := world.cfg.Mutation != NoMutation || world.cfg.Faults != nil
	choices := cascading{allowed: !targeted && rng.chance(cascadeRunChance), zones: 1}
	if rng.chance(zonesChance) {
		choices.zones = 2 + rng.Uint64N(2)
	}
	if rng.chance(oldReleaseChance) {
		choices.oldNode = 1 + rng.Uint64N(3)
	}
	return choices
}

// zone is replica.Config.Zone.
func (c cascading) zone(member uint64) (zone string, ok bool) {
	return string(rune('a' + member%c.zones)), c.allowed
}

// drops reports whether a message is lost because its receiver does not know its type. Unlike a
// real node of an older release, that node does not give itself away in its heartbeat responses.
func (c cascading) drops(msg *raftpb.Message) bool {
	return msg.To == c.oldNode && (msg.Type == transport.MsgPassOn || msg.Type == transport.MsgPassed)
}
