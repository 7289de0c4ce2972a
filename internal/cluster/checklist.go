package cluster

import (
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster/event"
)

// Checklist holds the facts for the list of missing precautions that the configuration lacks.
type Checklist struct {
	// Dismissed lists the codes of the items that administrators do not want to be reminded of.
	Dismissed []string `json:"dismissed,omitzero"`
	// Drilled is when a volume last passed a drill.
	Drilled time.Time `json:"drilled,omitzero"`
}

// SetChecklist replaces Checklist.Dismissed. The proposer checks the codes, because a later release
// may know more of them.
type SetChecklist struct {
	Dismissed []string `json:"dismissed,omitempty"`
}

// DrillPassed records that a volume has passed a drill.
type DrillPassed struct {
	Volume string `json:"volume,omitzero"`
}

func setChecklist(c *change, set *SetChecklist) {
	dismissed := slices.Compact(slices.Sorted(slices.Values(set.Dismissed)))
	if slices.Equal(dismissed, c.state.Checklist.Dismissed) {
		return
	}

	c.state.Checklist.Dismissed = dismissed
	c.state.Revision++
	if len(dismissed) == 0 {
		c.event(event.Config, noNode, noVolume, "all items of the checklist were restored")
		return
	}
	c.event(event.Config, noNode, noVolume, "the dismissed items of the checklist are now: %s",
		strings.Join(dismissed, ", "))
}

func drillPassed(c *change, passed *DrillPassed) error {
	if c.state.Volume(passed.Volume) == nil {
		return notFound("volume", passed.Volume, c.state.volumesHint())
	}

	c.state.Checklist.Drilled = c.cmd.Time
	c.event(event.Cluster, noNode, passed.Volume, "has passed a drill")
	return nil
}
