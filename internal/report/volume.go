package report

import (
	"slices"

	"holdfast/internal/alert"
	"holdfast/internal/api"
	"holdfast/internal/cluster"
	"holdfast/internal/replica"
)

// Safety is how many more losses the volume survives.
func Safety(vs *api.VolumeStatus, v *cluster.Volume, pair bool) api.Safety {
	voters, up, copies := 0, 0, 0
	for _, r := range vs.Replicas {
		if r.Learner {
			continue
		}
		voters++
		late := !r.InSync && (r.Snapshot || r.Behind == 0 || r.Behind >= alert.Late)
		if r.Active && (!late || r.Witness) {
			up++
			if !r.Witness {
				copies++
			}
		}
	}
	majority := voters/2 + 1
	switch {
	case !vs.Serving:
		return api.SafetyDown
	case vs.Copies == 1 && voters == 1 && !vs.Changing:
		return api.SafetyFull // as it is meant to be
	case pair && copies == 2 && !vs.Changing:
		return api.SafetyFull // either goes on alone; a node that could not has an alert
	case vs.OneCopy, up-1 < majority, copies < 2:
		return api.SafetyNone
	case vs.Changing, up < voters, len(v.DataMembers()) < vs.Copies && len(v.Members) < vs.Copies:
		return api.SafetyReduced
	}
	return api.SafetyFull
}

// VolumeOf returns what is known of a volume, or nil.
func VolumeOf(s *api.Status, name string) *api.VolumeStatus {
	if i := slices.IndexFunc(s.Volumes, func(v api.VolumeStatus) bool { return v.Name == name }); i >= 0 {
		return &s.Volumes[i]
	}
	return nil
}

// IsServed reports whether a node is known that leads a volume and can.
func IsServed(v *api.VolumeStatus) bool {
	return v.Leader != "" && (v.Role != replica.RoleLeader.String() || v.Serving)
}

// followGroup adds to a volume on the storage of a failover group what only that group's status
// tells.
func followGroup(v *api.VolumeStatus, g *api.GroupStatus) {
	switch {
	case !v.Serving:
		v.Unserved = max(v.Unserved, g.Down)
	case g.Alone():
		v.Safety = api.SafetyNone
	}
}
