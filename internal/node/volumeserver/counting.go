package volumeserver

import (
	"encoding/binary"
	"fmt"
	"time"

	"holdfast/internal/admin/metrics"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// underWay is what is remembered of a request until it is answered.
type underWay struct {
	slot      uint32 // serving.Watch's
	protocol  metrics.Protocol
	operation uint32
	probe     bool // it only asks whether there is a server, as other nodes do all the time
	at        time.Time
}

func (s *Server) begin(req *gateway.Request) underWay {
	u := underWay{slot: s.watch.Begin(), operation: req.Call.Proc, probe: req.Call.Proc == 0, at: time.Now()}
	switch req.Call.Prog {
	case rpc.ProgMount:
		u.protocol = metrics.Mount3
	case rpc.ProgNLM:
		u.protocol = metrics.NLM4
	default:
		u.protocol = metrics.NFS3
		if req.Call.Vers != nfs3.Version {
			u.protocol, u.operation = metrics.NFS4, operation4(req)
		}
	}
	return u
}

// null4 stands for the NULL procedure of NFSv4, by which nodes and balancers ask whether there is a
// server. No operation has that number, and 0 is a compound without a legal one.
const null4 = 1

// operation4 returns what a request of NFSv4 counts as.
func operation4(req *gateway.Request) uint32 {
	if req.Call.Proc == 0 {
		return null4
	}
	return req.Operation
}

// count adds a request to the figures.
func (s *Server) count(u underWay, reply []byte) {
	if reply == nil {
		s.metrics.Dropped()
		return
	}
	took := time.Since(u.at)
	s.metrics.Answered(u.protocol, u.operation, took, failure(u, reply))
	if !u.probe {
		s.figures.Requests.Observe(took)
	}
}

// countData is volume.Config.Moved. All copies apply what is written, and one is to count it.
func (s *Server) countData(read, written int) {
	if s.replica.Replica != nil && s.replica.Serving() {
		s.figures.Read.Add(float64(read))
		s.figures.Written.Add(float64(written))
	}
}

// failure returns the name of the status that a reply begins with, "" for none or OK. The results
// of an accepted call are behind six words (RFC 5531 section 9).
func failure(u underWay, reply []byte) string {
	const results = 24
	if u.protocol > metrics.NFS3 || len(reply) < results+4 {
		return ""
	}
	if st := volume.Errno(binary.BigEndian.Uint32(reply[results:])); st != volume.OK {
		return st.String()
	}
	return ""
}

// beginCounting has the figures that people watch begin at zero. A copy that is opened again cannot
// tell for how long nobody has served before.
func (s *Server) beginCounting() {
	const read3, write3, read4, write4 = 6, 7, 25, 38 // RFC 1813 section 3, RFC 8881 section 16.2.1
	s.metrics.Expect(metrics.NFS3, read3)
	s.metrics.Expect(metrics.NFS3, write3)
	s.metrics.Expect(metrics.NFS4, read4)
	s.metrics.Expect(metrics.NFS4, write4)
	if s.opened > 0 {
		s.leaderless = time.Now()
	}
}

// leaderChanged notes since when the volume has no leader. It is called under Server.turn, before
// the next leader is known to others.
func (s *Server) leaderChanged(to uint64) {
	switch was, _ := s.leader.Get(); {
	case to != 0 && to != s.node.Number:
		s.leaderless = time.Time{}
	case was == s.node.Number && to == 0 && s.leaderless.IsZero():
		s.leaderless = time.Now()
	case was != 0 && was != to && was != s.node.Number:
		s.leaderless = time.Now().Add(-s.silence(was))
	}
}

// silence returns for how long a node was not heard of in the volume's group.
func (s *Server) silence(node uint64) time.Duration {
	st := s.replica.Status()
	for i := range st.Peers {
		if p := &st.Peers[i]; p.ID.Node() == node {
			return time.Duration(max(p.SeenNS, 0))
		}
	}
	return 0
}

// longOutage is from when on a time without a leader gets an event of its own. No alert can have
// been written down during it, if the cluster had no majority either.
const longOutage = 5 * time.Second

// tookOver adds to the figures that this node serves again what was not served.
func (s *Server) tookOver() {
	if s.leaderless.IsZero() {
		return
	}
	unserved := time.Since(s.leaderless)
	s.leaderless = time.Time{}
	s.figures.Takeovers.Observe(unserved)
	if unserved >= longOutage {
		s.noteEvent(fmt.Sprintf("serves the volume, which had no leader for at least %v", unserved.Truncate(time.Second)))
	}
}

// OperationName says what an operation is called in the figures.
func OperationName(p metrics.Protocol, number uint32) string {
	var names []string
	switch p {
	case metrics.NFS4:
		if number == null4 {
			return "NULL"
		}
		return nfs4.OperationName(number)
	case metrics.NFS3:
		names = nfs3.ProcedureNames[:]
	case metrics.Mount3:
		names = mount.ProcedureNames[:]
	case metrics.NLM4:
		names = nlm.ProcedureNames[:]
	}
	if number >= uint32(len(names)) || names[number] == "" {
		return "unknown"
	}
	return names[number]
}
