package node

import (
	"net/http"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/link"
)

// serveJoins serves requests from machines that want to join the cluster.
func (n *Node) serveJoins() {
	const (
		requestTimeout = 5 * time.Second
		wholeTimeout   = 30 * time.Second
		headerBytes    = 4 << 10
		bodyBytes      = 64 << 10
		conns          = 64
	)

	admit := join.Handler(n.joinService.Admit)
	dated := func(w http.ResponseWriter, r *http.Request) {
		// Peers.ClockOf needs the clock by which this node judges certificates.
		w.Header().Set("Date", n.platform.Now().UTC().Format(http.TimeFormat))
		admit.ServeHTTP(w, r)
	}

	listener := n.mux.Listener(link.ProtoJoin)
	server := inbound.HTTP{
		Limits:       inbound.Limits{Name: "joining machines", Conns: conns},
		Handler:      http.HandlerFunc(dated),
		HeaderBytes:  headerBytes,
		BodyBytes:    bodyBytes,
		ReadTimeout:  requestTimeout,
		WriteTimeout: wholeTimeout,
	}
	n.work.Go(func() { n.fail(server.Serve(n.ctx, listener, n.log)) })
}
