package workflow

import (
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

func TestAutomaticRebuilds(t *testing.T) {
	type change = func(v *cluster.Volume, s *api.Status, vs *api.VolumeStatus)
	fault := func(kind api.FaultKind, node string) change {
		return func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Faults = append(vs.Faults, api.Fault{Kind: kind, Node: node})
		}
	}
	lost := func(learner, initial bool) change {
		return func(v *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Faults[0] = api.Fault{Kind: api.FaultFilesGone, Node: "c"}
			vs.Replicas[2] = api.ReplicaStatus{Node: "c", ID: 3, Learner: learner}
			vs.Changing = learner
			if initial {
				v.First = v.MemberIDs()
			}
		}
	}

	const keep, discard, wait = "keep", "discard", "wait"
	for _, tt := range []struct {
		name, want string
		change     change
	}{
		{"the others are healthy", keep, func(*cluster.Volume, *api.Status, *api.VolumeStatus) {}},
		{"the damaged copy has stopped", keep, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Replicas[2].Active = false
		}},
		{"no space for both", discard, func(_ *cluster.Volume, s *api.Status, _ *api.VolumeStatus) {
			s.Nodes[2].Disks[0].FreeBytes = 99
		}},
		{"both would use up the reserve", discard, func(v *cluster.Volume, _ *api.Status, _ *api.VolumeStatus) {
			v.Spec.Reserve = 450
		}},
		{"both would use up a raised reserve", discard, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Space.ReserveBytes = 450
		}},
		{"no space, and only one other copy", wait, func(v *cluster.Volume, s *api.Status, _ *api.VolumeStatus) {
			v.Members = []uint64{1, 3}
			s.Nodes[2].Disks[0].FreeBytes = 99
		}},
		{"the others have lost blocks", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.LostFiles = make([]api.LostFile, 1)
		}},
		{"another cause", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Faults[0].Corrupt = false
		}},
		{"rebuilt this week", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Faults[0].Rebuilt = time.Unix(1, 0)
		}},
		{"maintenance", wait, func(_ *cluster.Volume, s *api.Status, _ *api.VolumeStatus) { s.Maintenance = "work" }},
		{"the only copy", wait, func(v *cluster.Volume, _ *api.Status, _ *api.VolumeStatus) {
			v.Members = []uint64{3}
		}},
		{"on a group", wait, func(v *cluster.Volume, _ *api.Status, _ *api.VolumeStatus) { v.Spec.Group = "g" }},
		{"copies are moving", wait, func(v *cluster.Volume, _ *api.Status, _ *api.VolumeStatus) {
			v.Former = []uint64{4}
		}},
		{"not served", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) { vs.Serving = false }},
		{"the damaged copy leads", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Leader = "c"
		}},
		{"another is behind", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Replicas[1].InSync = false
		}},
		{"another is a learner", wait, func(_ *cluster.Volume, _ *api.Status, vs *api.VolumeStatus) {
			vs.Replicas[1].Learner = true
		}},
		{"another is unknown", wait, func(_ *cluster.Volume, s *api.Status, _ *api.VolumeStatus) {
			s.Nodes[1].State = api.NodeSilent
		}},
		{"another disk has failed", wait, func(_ *cluster.Volume, s *api.Status, _ *api.VolumeStatus) {
			s.Nodes[1].Disks[0].Failed = true
		}},
		{"a learner without files", keep, lost(true /* learner */, false /* initial */)},
		{"a voter without files", wait, lost(false /* learner */, false /* initial */)},
		{"an initial member without files", wait, lost(true /* learner */, true /* initial */)},
		{"another is damaged", wait, fault(api.FaultDamaged, "b")},
		{"another was rolled back", wait, fault(api.FaultRolledBack, "b")},
		{"the damaged copy is ahead", wait, fault(api.FaultAhead, "c")},
	} {
		// Before the change, the copy on node c is damaged and the other two are healthy.
		state := &cluster.State{Volumes: []cluster.Volume{{ID: 1}}}
		status := &api.Status{Volumes: []api.VolumeStatus{{
			Name: "v", ID: 1, Leader: "a", Serving: true, Safety: api.SafetyFull, UsedBytes: 100,
			Faults: []api.Fault{{Kind: api.FaultDamaged, Node: "c", Corrupt: true}},
		}}}

		volume := &state.Volumes[0]
		volumeStatus := &status.Volumes[0]
		volume.Spec.Name = "v"
		for i, name := range []string{"a", "b", "c"} {
			id := uint64(i + 1)
			volume.Members = append(volume.Members, id)
			state.Nodes = append(state.Nodes, cluster.Node{Number: id, Name: name})
			status.Nodes = append(status.Nodes, api.NodeStatus{
				Name:  name,
				ID:    id,
				State: api.NodeAnswers,
				Disks: []api.DiskStatus{{FreeBytes: 500, TotalBytes: 1000}},
			})
			volumeStatus.Replicas = append(volumeStatus.Replicas, api.ReplicaStatus{
				Node:   name,
				ID:     id,
				Active: true,
				InSync: true,
			})
		}

		tt.change(volume, status, volumeStatus)

		got := wait
		for _, r := range AutomaticRebuilds(state, status, 0) {
			got = keep
			if r.Discard {
				got = discard
			}
		}

		if got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}
