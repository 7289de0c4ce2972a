package cluster

import (
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/event"
)

// Checklist holds the facts for the list of missing precautions that the configuration lacks.
type Checklist struct {
	// Dismissed lists the codes of the items that administrators do not want to be reminded of.
	Dismissed []string `json:"dismissed,omitzero"`
	// Drilled is when a volume last passed a drill.
	Drilled time.Time `json:"drilled,omitzero"`
	// DrilledVolumes has the Volume.Handle of the volumes that have passed one. It lacks the drills
	// from before clusterversion.DrilledVolumes.
	DrilledVolumes []uint32 `json:"drilled_volumes,omitzero"`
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
	drilled := c.state.Volume(passed.Volume)
	if drilled == nil {
		return notFound("volume", passed.Volume, c.state.volumesHint())
	}

	if c.state.Version >= clusterversion.DrilledVolumes {
		// Building the list anew drops the volumes that have been deleted.
		var handles []uint32
		for i := range c.state.Volumes {
			handle := c.state.Volumes[i].Handle
			if handle == drilled.Handle || slices.Contains(c.state.Checklist.DrilledVolumes, handle) {
				handles = append(handles, handle)
			}
		}
		c.state.Checklist.DrilledVolumes = handles
	}
	c.state.Checklist.Drilled = c.cmd.Time
	c.event(event.Cluster, noNode, passed.Volume, "has passed a drill")
	return nil
}
