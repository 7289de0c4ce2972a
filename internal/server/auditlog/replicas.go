package auditlog

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/quarantine"
)

const (
	// fetchPause is the time between attempts while a copy that may have records is down.
	fetchPause = 30 * time.Second
	// fetchTimeout limits a request to another copy. The next attempt continues its work.
	fetchTimeout = 2 * time.Minute
)

// fillGaps fetches the records that this copy lacks, until the server stops.
func (a *auditor) fillGaps() {
	for wait.For(a.ctx, a.written) == nil {
		failed, err := a.fetch(a.ctx)
		a.replica.ReportFault(api.FaultNotInEffect, "the copying of the audit log", err)
		if err != nil || len(failed) > 0 {
			wait.Pause(a.ctx, fetchPause)
		}
	}
}

// fetch calls Writer.Fetch with the other copies, including those that are leaving.
func (a *auditor) fetch(ctx context.Context) (failed map[uint64]error, err error) {
	state := a.replica.Cluster.State()
	vol := state.Volume(a.replica.Name)

	// A volume on a failover group's storage has no other copies.
	if vol == nil || vol.Spec.Group != "" {
		return nil, nil
	}

	peers := map[uint64]Peer{}
	for _, node := range slices.Concat(vol.Members, vol.Former) {
		if node == a.replica.Node || durable.IsWitness(node) || state.Node(node) == nil {
			continue
		}

		peers[node] = func(ctx context.Context, wanted Range) (Page, error) {
			client, err := a.replica.Cluster.Peer(node)
			if err != nil {
				return Page{}, err
			}

			ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
			defer cancel()
			return opSupply.CallNamed(ctx, client.Conn, a.replica.Name, wanted)
		}
	}

	err = quarantine.Run(a.ctx, "the copying of the audit log", func() (err error) {
		failed, err = a.writer.Fetch(ctx, peers)
		return err
	})
	return failed, err
}

// supply returns records of this node's audit log to a copy that lacks them.
func (a *auditor) supply(ctx context.Context, wanted Range) (page Page, err error) {
	err = a.replica.Use(ctx, func(ctx context.Context) (err error) {
		_ = a.write(a.ctx) // what was written before can still be supplied
		page, err = a.writer.Supply(ctx, wanted)
		return err
	})
	return page, err
}

// fetchMissing fetches the records that this replica lacks. It returns the nodes that may have
// more, but have failed to supply them.
func (a *auditor) fetchMissing(ctx context.Context, _ api.None) (owing []uint64, err error) {
	err = a.replica.Use(ctx, func(ctx context.Context) error {
		if err := a.write(a.ctx); err != nil {
			return err
		}

		failed, err := a.fetch(ctx)
		for node, nodeErr := range failed {
			if !isUnsupported(nodeErr) {
				owing = append(owing, node)
			}
		}
		return err
	})
	return owing, err
}

// isUnsupported reports whether a request has failed because waiting is of no use: the node runs
// release 1.0, or has left the volume before the records were made.
func isUnsupported(err error) bool { return api.HTTPStatus(err) == http.StatusNotFound }

// PrepareRetirement has the remaining replicas fetch the audit log before others are deleted. It
// returns why the deletion has to wait, or "".
func (a *auditor) PrepareRetirement(ctx context.Context, retirement feature.Retirement) string {
	if seq, _ := a.replica.Volume.AuditPosition(); seq == 0 {
		return "" // the volume has never had an audit record
	}

	for _, node := range retirement.Remaining {
		owing, err := a.fetchOn(ctx, node)
		if err != nil && !isUnsupported(err) {
			return fmt.Sprintf("node %s has not received the audit log: %v", a.nodeName(node), err)
		}

		for _, source := range owing {
			if !slices.Contains(retirement.Leaving, source) {
				continue // its records stay, and can be fetched later
			}
			if retirement.Responds(ctx, source) {
				return fmt.Sprintf("node %s has yet to send the audit log to node %s",
					a.nodeName(source), a.nodeName(node))
			}
			if !retirement.GivenUp(source) {
				return fmt.Sprintf("node %s may have audit records that no other copy has: start it or, "+
					"only if it is permanently lost, give them up with `holdfast node remove %[1]s --force`",
					a.nodeName(source))
			}
		}
	}
	return ""
}

// fetchOn calls fetchMissing on the given node.
func (a *auditor) fetchOn(ctx context.Context, node uint64) (owing []uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()

	if node == a.replica.Node {
		return a.fetchMissing(ctx, api.None{})
	}

	client, err := a.replica.Cluster.Peer(node)
	if err != nil {
		return nil, err
	}
	return opFetch.CallNamed(ctx, client.Conn, a.replica.Name, api.None{})
}

func (a *auditor) nodeName(node uint64) string { return a.replica.Cluster.State().NodeName(node) }
