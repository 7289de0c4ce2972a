package volumeserver

import (
	"encoding/binary"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/rquota"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// procNull is the number of the NULL procedure, in every RPC program.
const procNull = 0

// pendingRequest holds the state of a request until it is answered.
type pendingRequest struct {
	slot       uint32 // slot in serving.Watch
	protocol   metrics.Protocol
	operation  uint32
	isProbe    bool // a NULL request, which other nodes send constantly
	admittedAt time.Time
	took       time.Duration // since admittedAt; set by count
}

// begin starts to time a request, and determines under which operation it is counted.
func (q *requests) begin(req *gateway.Request) pendingRequest {
	pending := pendingRequest{
		slot:       q.stalls.watch.Begin(),
		operation:  req.Call.Proc,
		isProbe:    req.Call.Proc == procNull,
		admittedAt: time.Now(),
	}

	switch req.Call.Prog {
	case rpc.ProgMount:
		pending.protocol = metrics.Mount3
	case rpc.ProgRquota:
		pending.protocol = metrics.Rquota
	case rpc.ProgNFSACL:
		pending.protocol = metrics.NFSACL
	case rpc.ProgNLM:
		pending.protocol = metrics.NLM4
	default:
		pending.protocol = metrics.NFS3
		if req.Call.Vers != nfs3.Version {
			pending.protocol = metrics.NFS4
			pending.operation = operation4(req)
		}
	}
	return pending
}

// null4 is the operation number under which the NFSv4 NULL procedure is counted. Nodes and load
// balancers use that procedure to probe the server. No real operation has this number, and 0
// already denotes a compound without a legal operation.
const null4 = 1

// operation4 returns the operation under which an NFSv4 request is counted.
func operation4(req *gateway.Request) uint32 {
	if req.Call.Proc == procNull {
		return null4
	}
	return req.Operation
}

// count adds a request to the metrics and to the volume's load, and logs it if it was slow. reply
// is nil if the request was dropped.
func (q *requests) count(req *request, reply []byte) {
	pending := &req.admission
	took := time.Since(pending.admittedAt)
	pending.took = took
	result := status(pending, reply)

	switch {
	case reply == nil:
		q.metrics.CountDropped()
	case result == nfsstatus.OK || req.Prompts():
		q.metrics.CountAnswered(pending.protocol, pending.operation, took, "" /* status */)
	default:
		q.metrics.CountAnswered(pending.protocol, pending.operation, took, result.String())
	}
	if pending.isProbe {
		return
	}

	answered := reply != nil
	succeeded := answered && result == nfsstatus.OK
	q.inheritance.noteReply(req, succeeded, pending.admittedAt.Add(took))
	req.conn.exportUses.note(req, succeeded)

	// Unlike the metrics, the load includes the time before the request was admitted.
	load := req.meterSample(result, len(reply))
	load.Took = pending.admittedAt.Sub(req.arrived) + took
	load.Limited = req.ticket != nil

	// A wait for a rate limit is intended, so it does not make a request slow.
	unintended := load.Took
	if load.Limited {
		unintended -= req.waited[awaitLimit]
	}

	if answered {
		q.volumeMetrics.Requests.Observe(took)
		q.meter.Count(&load)
	}
	q.stalls.waits.Record(req.queued + load.Took - req.outsideWait())
	if unintended >= activity.Slow && q.meter.MayLogSlow() {
		q.logSlow(req, load, answered)
	}
}

// meterSample returns the sources and the bytes of a request, given its reply's status and length.
func (r *request) meterSample(result nfsstatus.Status, replyBytes int) activity.Request {
	load := activity.Request{Client: r.Client.Addr(), User: activity.Anonymous, Read: r.BytesRead}
	if r.Call.Auth.HasUser() {
		load.User = activity.User(r.Call.Auth.UID)
	}

	// A stale handle may be forged, and export 0 is the pseudo file system.
	if result != nfsstatus.ErrStale && r.Target.Export != 0 {
		load.Export = r.Target.Export
		load.File = uint64(r.Target.Ino)
	}

	if result == nfsstatus.OK && r.Mutates {
		// A logged request is executed from a copy, so its bytes are taken from its arguments.
		load.Read = min(r.Target.Reads, uint32(replyBytes))
		load.Written = r.Target.Writes
	}
	return load
}

// countData implements volume.Config.OnIO. All replicas apply each write, but only the leader
// counts it. There is no Raft member yet while the volume is being opened.
func (s *Server) countData(read, written int) {
	if s.replica.Replica == nil || !s.replica.Serving() {
		return
	}

	if read > 0 {
		s.volumeMetrics.Read.Add(float64(read))
	}
	if written > 0 {
		s.volumeMetrics.Written.Add(float64(written))
	}
}

// status returns the status at the start of an NFS reply's results, or OK if there is none. In an
// accepted reply, the results follow a six-word header (RFC 5531 section 9).
func status(pending *pendingRequest, reply []byte) nfsstatus.Status {
	const headerBytes, statusBytes = 24, 4
	isNFS := pending.protocol == metrics.NFS4 || pending.protocol == metrics.NFS3
	if !isNFS || len(reply) < headerBytes+statusBytes {
		return nfsstatus.OK
	}
	return nfsstatus.Status(binary.BigEndian.Uint32(reply[headerBytes:]))
}

// initMetrics initializes the commonly watched metrics to zero.
func (q *requests) initMetrics() {
	const read3, write3, read4, write4 = 6, 7, 25, 38 // RFC 1813 section 3, RFC 8881 section 16.2.1
	q.metrics.InitOperation(metrics.NFS3, read3)
	q.metrics.InitOperation(metrics.NFS3, write3)
	q.metrics.InitOperation(metrics.NFS4, read4)
	q.metrics.InitOperation(metrics.NFS4, write4)
}

// OperationName returns an operation's name in the metrics.
func OperationName(protocol metrics.Protocol, number uint32) string {
	var names []string
	switch protocol {
	case metrics.NFS4:
		if number == null4 {
			return "NULL"
		}
		return nfs4.OperationName(number)
	case metrics.NFS3:
		names = nfs3.ProcedureNames[:]
	case metrics.NFSACL:
		names = nfs3.ACLProcedureNames[:]
	case metrics.Mount3:
		names = mount.ProcedureNames[:]
	case metrics.Rquota:
		names = rquota.ProcedureNames[:]
	case metrics.NLM4:
		names = nlm.ProcedureNames[:]
	}

	if number >= uint32(len(names)) || names[number] == "" {
		return "unknown"
	}
	return names[number]
}
