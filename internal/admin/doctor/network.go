package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
)

const (
	// connectTimeout limits one connection attempt to a peer.
	connectTimeout = 1500 * time.Millisecond
	// Round-trip thresholds. Every write waits for a round trip, and elections start after 200 ms
	// of silence.
	rttWarning = 20 * time.Millisecond
	rttProblem = 100 * time.Millisecond
)

// eachPeer calls f for all peers concurrently and returns the findings in peer order.
func eachPeer(cfg *Config, f func(p Peer) []finding) []finding {
	return slices.Concat(wait.Each(cfg.Peers, f)...)
}

func checkPeers(ctx context.Context, _ *host, cfg *Config) []finding {
	if len(cfg.Peers) == 0 {
		return []finding{skip("No other nodes are known.")}
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	return eachPeer(cfg, func(p Peer) []finding {
		rtt, err := roundTrip(ctx, p.Address)
		return evaluatePeer(p, rtt, err)
	})
}

// roundTrip measures the round-trip time by establishing a connection. It returns the faster of two
// attempts, because the first may wait for ARP.
func roundTrip(ctx context.Context, address string) (best time.Duration, err error) {
	for i := range 2 {
		start := time.Now()
		nc, err := platform.Dial(ctx, "tcp", address)
		took := time.Since(start)
		if err != nil {
			return 0, err
		}
		_ = nc.Close()
		if i == 0 || took < best {
			best = took
		}
	}
	return best, nil
}

func checkSelf(ctx context.Context, _ *host, cfg *Config) []finding {
	if cfg.Self == "" {
		return []finding{skip("This machine is not a node yet.")}
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	own, err := platform.Addrs(ctx)
	if err != nil {
		return []finding{skip("%v.", err)}
	}
	_, err = roundTrip(ctx, cfg.Self)
	return []finding{evaluateSelf(cfg.Self, own, err)}
}

// evaluateSelf evaluates the address that other nodes use to reach this node. own lists the
// machine's addresses, and err is the result of connecting to self.
func evaluateSelf(self string, own []netip.Prefix, err error) finding {
	const advice = "Stop holdfast, set `peer_address` in `identity/node.json` in the data directory to the correct address, and start it again."
	at, notIP := netip.ParseAddrPort(self)
	switch {
	case notIP == nil && !address.Has(own, at.Addr()):
		return finding{api.FindingProblem, fmt.Sprintf("The other nodes contact this node at %s, an address that this machine does not have.", self), advice}
	case err != nil:
		return finding{api.FindingWarning, fmt.Sprintf("The other nodes contact this node at %s, which is unreachable from here: %v.", self, err),
			"If they cannot reach it either (run `holdfast status` there): " + advice}
	}
	return fine("The other nodes contact this node at %s, which is correct.", self)
}

func evaluatePeer(p Peer, rtt time.Duration, err error) []finding {
	var dns *net.DNSError
	var netErr net.Error
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return []finding{{api.FindingProblem, fmt.Sprintf("%s refuses connections at %s.", p.Name, p.Address), "Start Holdfast there. If it is running, check that it listens on that address and that no firewall rejects the connection."}}
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return []finding{{api.FindingProblem, fmt.Sprintf("%s cannot be reached: there is no route to %s.", p.Name, p.Address), "Check that the machine is on, and check the addresses and routes of both nodes."}}
	case errors.As(err, &dns):
		return []finding{{api.FindingProblem, fmt.Sprintf("%s cannot be reached: %v.", p.Name, err), "Add the name to /etc/hosts on all nodes, or use addresses."}}
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &netErr) && netErr.Timeout():
		return []finding{{api.FindingProblem, fmt.Sprintf("%s is not responding at %s.", p.Name, p.Address), "Check that the machine is on and that no firewall between the nodes blocks the port."}}
	case err != nil:
		return []finding{{api.FindingProblem, fmt.Sprintf("%s cannot be reached: %v.", p.Name, err), "Check the network between the nodes."}}
	}
	f := fine("%s responds in %v.", p.Name, rtt.Round(10*time.Microsecond))
	switch {
	case rtt > rttProblem:
		f.status = api.FindingProblem
		f.advice = "Nodes this far apart lose their leader at every network hiccup: move them closer together."
	case rtt > rttWarning:
		f.status = api.FindingWarning
		f.advice = "Every write waits for a round trip to another data node, so expect slower writes. This does not matter for a witness."
	}
	return []finding{f}
}

// checkAlerts repeats the status's alerts, which cover links, clocks and addresses all the time.
func checkAlerts(_ context.Context, _ *host, cfg *Config) []finding {
	if cfg.Self == "" {
		return []finding{skip("This check needs a running node.")}
	}
	all := []finding{fine("There are none.")}
	for _, a := range cfg.Alerts {
		all = append(all, finding{api.FindingWarning, a.Text + ".", "`holdfast status` gives the remedies."})
	}
	return all
}
