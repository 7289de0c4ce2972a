package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// ServeCheck is whether a node could serve a volume's clients.
type ServeCheck struct {
	Node string `json:"node"`
	// Interface is the one that the address would be on.
	Interface string         `json:"interface,omitempty"`
	Problems  []ServeProblem `json:"problems"`
}

// ServeProblem is why a node could not serve a volume's clients.
type ServeProblem struct {
	Kind ServeProblemKind `json:"kind"`
	// Detail says what is wrong and what to do, for people.
	Detail string `json:"detail"`
}

// ServeProblemKind says what is wrong.
type ServeProblemKind string

// The values of ServeProblemKind.
const (
	ServePortTaken    ServeProblemKind = "port-taken"     // another program listens there
	ServeNoNetwork    ServeProblemKind = "no-network"     // no interface is in the address's network
	ServeNoCarrier    ServeProblemKind = "no-carrier"     // the interface is down
	ServeAddressInUse ServeProblemKind = "address-in-use" // a machine outside the cluster has the address
	ServeAddressOwn   ServeProblemKind = "address-own"    // the node's machine has the address for itself
)

// ExportSetting is the Setting of a fault of the export with that path.
func ExportSetting(path string) string { return "export " + path }

// ExportProblem says why the volume's leader cannot export a path; "" if it has not said so.
func (v *VolumeStatus) ExportProblem(path string) string {
	for _, f := range v.Faults {
		if f.Kind == FaultNotInEffect && f.Setting == ExportSetting(path) {
			return f.Detail
		}
	}
	return ""
}

// Lacking says what clients of a volume still wait for until they get it as spec says; "" if
// nothing. An export with an ExportProblem is not waited for.
func (v *VolumeStatus) Lacking(spec *config.VolumeSpec) string {
	var paths []string
	for i := range spec.Exports {
		if path := spec.Exports[i].Path; v.ExportProblem(path) == "" {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	switch {
	case !v.Serving || v.Leader == "":
		return "nobody serves it yet"
	case v.SizeBytes != uint64(spec.Size) || !slices.Equal(paths, v.Published):
		return "its leader has not yet taken over what was configured"
	}
	return ""
}

// Unreached says why clients do not reach a volume's leader, "" if they do, as far as other nodes
// that ask its address can tell. known is false while none has asked it.
func (v *VolumeStatus) Unreached(spec *config.VolumeSpec) (why string, known bool) {
	if lost := v.Lost(); len(lost) > 0 {
		return fmt.Sprintf("the address %s is not on node %s: %s", lost[0].Address, v.Leader, lost[0].Problem), true
	}
	asks := spec.Address.Kind == config.AddressIP && slices.ContainsFunc(v.Replicas, func(r ReplicaStatus) bool { return r.Active && !r.Witness && r.Node != v.Leader })
	if !asks {
		return "", true
	}
	for _, at := range spec.MountAddrs() {
		if why, known = v.answered(at.String()); why != "" || !known {
			return why, known
		}
	}
	return "", true
}

// answered says why nobody gets an answer from an address, "" if somebody does; known is false
// while none has asked it.
func (v *VolumeStatus) answered(address string) (why string, known bool) {
	for _, a := range v.Answers {
		switch {
		case a.Address != address:
		case a.OK:
			return "", true
		default:
			why, known = fmt.Sprintf("node %s gets no answer from %s: %s", a.By, address, a.Detail), true
		}
	}
	return why, known
}

const (
	// effectPatience is how long a command waits until clients see what it changed. That is decided
	// by then, and takes effect later.
	effectPatience = 3 * time.Second
	effectPoll     = 20 * time.Millisecond
)

// awaitEffect waits until clients see what a command has changed of volumes, so that the next thing
// that somebody does can rely on it.
func awaitEffect(ctx context.Context, b Backend, cmd *cluster.Command) {
	if cmd.SetVolume == nil && cmd.ApplySpec == nil && cmd.AddVolume == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, effectPatience)
	defer cancel()
	t := time.NewTicker(effectPoll)
	defer t.Stop()
	for {
		state, err := b.State(ctx)
		if err != nil {
			return
		}
		s := b.Status(ctx, false)
		lacking := slices.ContainsFunc(s.Volumes, func(v VolumeStatus) bool {
			want := state.VolumeByID(v.ID)
			return want != nil && v.Lacking(&want.Spec) != ""
		})
		if !lacking {
			return
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
	}
}
