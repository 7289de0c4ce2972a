package volumeserver

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/right"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/auditlog"
	"holdfast/internal/server/quarantine"
)

// The operations by which a copy gets the records of the audit log that it lacks.
var (
	// OpSupplyAudit calls Server.SupplyAudit.
	OpSupplyAudit = api.Declare[auditlog.Range, auditlog.Page]("GET "+peerapi.Prefix+"/volumes/{volume}/audit/records", right.Command)
	// OpFetchAudit calls Server.FetchAudit.
	OpFetchAudit = api.Declare[api.None, []uint64]("POST "+peerapi.Prefix+"/volumes/{volume}/audit/fetch", right.Command)
)

const (
	// auditFetchPause is the time between attempts while a copy that may have records is down.
	auditFetchPause = 30 * time.Second
	// auditFetchTimeout limits a request to another copy. The next attempt continues its work.
	auditFetchTimeout = 2 * time.Minute
)

// fillGaps fetches the records that this copy lacks, until the server stops.
func (a *auditor) fillGaps() {
	for wait.For(a.ctx, a.written) == nil {
		failed, err := a.fetch(a.ctx)
		a.problems.Note(api.FaultNotInEffect, "the copying of the audit log", err)
		if err != nil || len(failed) > 0 {
			wait.Pause(a.ctx, auditFetchPause)
		}
	}
}

// fetch calls auditlog.Writer.Fetch with the other copies, including those that are leaving.
func (a *auditor) fetch(ctx context.Context) (failed map[uint64]error, err error) {
	state := a.host.State()
	v := state.Volume(a.name)
	if v == nil || v.Spec.Group != "" {
		return nil, nil
	}

	peers := map[uint64]auditlog.Peer{}
	for _, node := range slices.Concat(v.Members, v.Former) {
		if node == a.node.Number || durable.IsWitness(node) || state.Node(node) == nil {
			continue
		}
		peers[node] = func(ctx context.Context, wanted auditlog.Range) (auditlog.Page, error) {
			c, err := a.host.Peer(node)
			if err != nil {
				return auditlog.Page{}, err
			}
			ctx, cancel := context.WithTimeout(ctx, auditFetchTimeout)
			defer cancel()
			return OpSupplyAudit.CallNamed(ctx, c.Conn, a.name, wanted)
		}
	}

	err = quarantine.Run(a.ctx, "the copying of the audit log", func() (err error) {
		failed, err = a.writer.Fetch(ctx, peers)
		return err
	})
	return failed, err
}

// SupplyAudit returns records of this node's audit log to a copy that lacks them.
func (s *Server) SupplyAudit(ctx context.Context, wanted auditlog.Range) (page auditlog.Page, err error) {
	err = s.users.Do(ctx, func(ctx context.Context) (err error) {
		_ = s.auditor.write(s.ctx) // what was written before can still be supplied
		page, err = s.auditor.writer.Supply(ctx, wanted)
		return err
	})
	return page, err
}

// FetchAudit fetches the records that this copy lacks. It returns the nodes that may have more, but
// have failed to supply them.
func (s *Server) FetchAudit(ctx context.Context, _ api.None) ([]uint64, error) {
	return s.auditor.complete(ctx)
}

// complete implements Server.FetchAudit.
func (a *auditor) complete(ctx context.Context) (owing []uint64, err error) {
	err = a.users.Do(ctx, func(ctx context.Context) error {
		if err := a.write(a.ctx); err != nil {
			return err
		}

		failed, err := a.fetch(ctx)
		for node, cause := range failed {
			if !isUnsupported(cause) {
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

// awaitAuditLogs has the remaining copies fetch the audit log before others are deleted. It says
// why they do not have it yet, or returns "".
func (rc *reconciler) awaitAuditLogs(ctx context.Context, v *cluster.Volume) string {
	if seq, _ := rc.volume.AuditPosition(); seq == 0 {
		return ""
	}

	state := rc.host.State()
	leaving := retiring(state, v)
	for _, node := range v.DataMembers() {
		owing, err := rc.fetchAuditOn(ctx, node)
		if err != nil && !isUnsupported(err) {
			return fmt.Sprintf("node %s has not received the audit log: %v", rc.nodeName(node), err)
		}
		for _, source := range owing {
			if !slices.Contains(leaving, source) {
				continue
			}
			if rc.suppliesBlocks(ctx, source) {
				return fmt.Sprintf("node %s has yet to send the audit log to node %s", rc.nodeName(source), rc.nodeName(node))
			}
			if !isGivenUp(state, v, source) {
				return fmt.Sprintf("node %s may have audit records that no other copy has: start it or, "+
					"only if it is permanently lost, give them up with `holdfast node remove %[1]s --force`",
					rc.nodeName(source))
			}
		}
	}
	return ""
}

func (rc *reconciler) fetchAuditOn(ctx context.Context, node uint64) (owing []uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, auditFetchTimeout)
	defer cancel()
	if node == rc.node.Number {
		return rc.auditor.complete(ctx)
	}

	c, err := rc.host.Peer(node)
	if err != nil {
		return nil, err
	}
	return OpFetchAudit.CallNamed(ctx, c.Conn, rc.name, api.None{})
}
