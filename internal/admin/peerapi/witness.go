package peerapi

import (
	"context"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// witnessStatus is the subset of Status that is accepted from a witness. It uses fixed-size arrays
// because the decoder skips their excess elements. With slices, a witness could make the caller
// allocate a large struct for every few bytes of JSON.
type witnessStatus struct {
	Release       string    `json:"release"`
	Started       time.Time `json:"started"`
	Time          time.Time `json:"time"`
	ClusterLeader string    `json:"cluster_leader"`

	Nodes [2 * cluster.MaxNodes]*struct {
		ID        uint64                           `json:"id"`
		Peer      string                           `json:"peer"`
		Faults    [2 * cluster.MaxNodes]*api.Fault `json:"faults"`
		Resources *api.ResourceStatus              `json:"resources"`
	} `json:"nodes"`
	Volumes [maxWitnessVolumes]*struct {
		ID     uint32        `json:"id"`
		Term   uint64        `json:"term"`
		Leader string        `json:"leader"`
		Faults [4]*api.Fault `json:"faults"`
	} `json:"volumes"`
}

// maxWitnessVolumes is the maximum number of volumes read from a witness's status.
const maxWitnessVolumes = 1024

// Distrust marks c as the client of a witness, which must not be able to exhaust the caller's
// memory. Responses are limited in size, and Status returns only the fields that are requested from
// a witness. c must not be in use yet.
func (c *Client) Distrust() {
	c.distrusted = true
	c.Conn.Bound()
}

// Status returns the cluster's status. If local is set, it returns only this node's, without the
// lists of clients, which no check of a peer needs. From a witness, it accepts only a subset of
// bounded size; see Distrust.
func (c *Client) Status(ctx context.Context, local bool) (api.Status, error) {
	return c.StatusWith(ctx, api.StatusOptions{Local: local, Brief: local})
}

// StatusWith is like Status, with all options.
func (c *Client) StatusWith(ctx context.Context, options api.StatusOptions) (api.Status, error) {
	if !c.distrusted {
		return api.OpStatus.Call(ctx, c.Conn, options)
	}

	var reported witnessStatus
	if err := c.Conn.Call(ctx, api.OpStatus.Operation, "" /* name */, options, &reported); err != nil {
		return api.Status{}, err
	}

	status := api.Status{
		Release:       reported.Release,
		Started:       encodable(reported.Started),
		Time:          encodable(reported.Time),
		ClusterLeader: reported.ClusterLeader,
	}
	for _, node := range present(reported.Nodes[:]) {
		status.Nodes = append(status.Nodes, api.NodeStatus{
			ID:        node.ID,
			Peer:      node.Peer,
			Faults:    present(node.Faults[:]),
			Resources: node.Resources,
		})
	}
	for _, volume := range present(reported.Volumes[:]) {
		status.Volumes = append(status.Volumes, api.VolumeStatus{
			ID:     volume.ID,
			Term:   volume.Term,
			Leader: volume.Leader,
			Faults: present(volume.Faults[:]),
		})
	}
	return status, nil
}

// present returns the values of the non-nil pointers in a slice.
func present[T any](all []*T) (values []T) {
	for _, p := range all {
		if p != nil {
			values = append(values, *p)
		}
	}
	return values
}

// encodable returns t in UTC, or the zero time if t cannot be encoded as JSON. Go can parse some
// times that it refuses to format, and a single such time would make encoding the whole status
// fail.
func encodable(t time.Time) time.Time {
	if _, err := t.UTC().MarshalJSON(); err != nil {
		return time.Time{}
	}
	return t.UTC()
}
