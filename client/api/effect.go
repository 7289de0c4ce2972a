package api

import (
	"fmt"
	"slices"

	"holdfast/internal/cluster/config"
)

// ServeCheck reports whether a node could serve a volume's clients.
type ServeCheck struct {
	Node     string         `json:"node"`
	Problems []ServeProblem `json:"problems"`
}

// ServeProblem is a reason why a node could not serve a volume's clients.
type ServeProblem struct {
	// Detail is a human-readable description of the problem and its remedy.
	Detail string `json:"detail"`
	// InUse is set if another machine has the volume's address, and Own if the node itself does.
	InUse bool `json:"in_use,omitempty"`
	Own   bool `json:"own,omitempty"`
}

// ExportSetting returns the Fault.Setting value for the export with the given path.
func ExportSetting(path string) string { return "export " + path }

// ExportProblem returns why the volume's leader cannot export path, or "" if it has reported no
// problem.
func (v *VolumeStatus) ExportProblem(path string) string {
	for _, f := range v.Faults {
		if f.Kind == FaultNotInEffect && f.Setting == ExportSetting(path) {
			return f.Detail
		}
	}
	return ""
}

// Pending explains why the configuration in spec is not yet visible to clients, or returns "" if it
// is. It ignores exports that have an ExportProblem.
func (v *VolumeStatus) Pending(spec *config.VolumeSpec) string {
	// The status has only a digest of the exports in effect, so the same digest is made from spec.
	var want config.ExportsDigest
	for i := range spec.Exports {
		export := &spec.Exports[i]
		if v.ExportProblem(export.Path) != "" {
			continue
		}
		limits := export.Quota.Limits()
		refers := export.Refer != ""
		want.Add(export.Path, &limits, export.Traits(), refers)
	}

	switch {
	case !v.Serving || v.Leader == "":
		return "no node is serving it yet"
	case v.SizeBytes != uint64(spec.Size) || v.Published != want:
		return "its leader has not applied the configuration yet"
	}
	return ""
}

// Unreachable explains why clients cannot reach the volume's leader, or returns "" if they can. It
// relies on other nodes probing the volume's address, so known is false until the first probe has
// completed.
func (v *VolumeStatus) Unreachable(spec *config.VolumeSpec) (why string, known bool) {
	if lost := v.Lost(); len(lost) > 0 {
		return fmt.Sprintf("the address %s is not on node %s: %s", lost[0].Address, v.Leader, lost[0].Problem), true
	}

	// If no node probes the address, there is no result to wait for.
	canProbe := func(r ReplicaStatus) bool { return r.Active && !r.Witness && r.Node != v.Leader }
	probed := spec.Address.OnLink() && slices.ContainsFunc(v.Replicas, canProbe)
	if !probed {
		return "", true
	}

	for _, address := range spec.MountAddrs() {
		why, known = v.probeFailure(address.String())
		if why != "" || !known {
			return why, known
		}
	}
	return "", true
}

// probeFailure explains why all probes of address failed, or returns "" if any succeeded. The known
// result is false until a node has probed the address.
func (v *VolumeStatus) probeFailure(address string) (why string, known bool) {
	for _, probe := range v.Probes {
		if probe.Address != address {
			continue
		}
		if probe.OK {
			return "", true
		}

		why = fmt.Sprintf("node %s gets no response from %s: %s", probe.By, address, probe.Detail)
		known = true
	}
	return why, known
}
