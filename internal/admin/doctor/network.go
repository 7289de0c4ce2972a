package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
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

// eachPeer calls checkPeer for all peers concurrently and returns the findings in peer order.
func eachPeer(cfg *Config, checkPeer func(peer Peer) []finding) []finding {
	return slices.Concat(wait.Each(cfg.Peers, checkPeer)...)
}

func checkPeers(ctx context.Context, _ *host, cfg *Config) []finding {
	if len(cfg.Peers) == 0 {
		return []finding{skip("No other nodes are known.")}
	}

	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()

	var mu sync.Mutex
	roundTrips := make(map[string]time.Duration)
	findings := eachPeer(cfg, func(peer Peer) []finding {
		rtt, err := roundTrip(ctx, peer.Address)
		if err == nil {
			mu.Lock()
			roundTrips[peer.Name] = rtt
			mu.Unlock()
		}
		return evaluatePeer(peer, rtt, err)
	})
	return withFacts(findings, api.MachineFacts{RoundTrips: roundTrips})
}

// roundTrip measures the round-trip time by establishing a connection. It returns the faster of two
// attempts, because the first may wait for ARP.
func roundTrip(ctx context.Context, address string) (best time.Duration, err error) {
	for i := range 2 {
		start := time.Now()
		conn, err := platform.Dial(ctx, "tcp", address)
		took := time.Since(start)
		if err != nil {
			return 0, err
		}
		_ = conn.Close()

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
	const advice = "If the address is wrong, run `holdfast node set NAME --peer ADDRESS` on this machine."

	endpoint, parseErr := netip.ParseAddrPort(self)
	isIP := parseErr == nil
	switch {
	case isIP && !address.Has(own, endpoint.Addr()):
		return finding{
			status: api.FindingProblem,
			found: fmt.Sprintf("The other nodes contact this node at %s, an address that this machine does not have.",
				self),
			advice: advice,
		}
	case err != nil:
		return finding{
			status: api.FindingWarning,
			found: fmt.Sprintf("The other nodes contact this node at %s, which is unreachable from here: %v.",
				self, err),
			advice: "If they cannot reach it either (run `holdfast status` there): " + advice,
			late:   isTimeout(err),
		}
	}
	return fine("The other nodes contact this node at %s, which is correct.", self)
}

func isTimeout(err error) bool {
	var netErr net.Error
	return errors.Is(err, context.DeadlineExceeded) || (errors.As(err, &netErr) && netErr.Timeout())
}

// evaluatePeer judges the results of roundTrip.
func evaluatePeer(peer Peer, rtt time.Duration, err error) []finding {
	var dnsErr *net.DNSError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("%s refuses connections at %s.", peer.Name, peer.Address),
			advice: "Start Holdfast there. If it is running, check that it listens on that address and that no " +
				"firewall rejects the connection.",
		}}
	case errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH):
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("%s cannot be reached: there is no route to %s.", peer.Name, peer.Address),
			advice: "Check that the machine is on, and check the addresses and routes of both nodes.",
		}}
	case errors.As(err, &dnsErr):
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("%s cannot be reached: %v.", peer.Name, err),
			advice: "Add the name to /etc/hosts on all nodes, or use addresses.",
			late:   isTimeout(err),
		}}
	case isTimeout(err):
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("%s is not responding at %s.", peer.Name, peer.Address),
			advice: "Check that the machine is on and that no firewall between the nodes blocks the port.",
			late:   true,
		}}
	case err != nil:
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("%s cannot be reached: %v.", peer.Name, err),
			advice: "Check the network between the nodes.",
		}}
	}

	result := fine("%s responds in %v.", peer.Name, rtt.Round(10*time.Microsecond))
	switch {
	case rtt > rttProblem:
		result.late = true
		result.status = api.FindingProblem
		result.advice = "Nodes this far apart make every write and every failover slow: move them closer together."
	case rtt > rttWarning:
		result.late = true
		result.status = api.FindingWarning
		result.advice = "Every write waits for a round trip to another data node, so expect slower writes. " +
			"This does not matter for a witness."
	}
	return []finding{result}
}

// checkAlerts repeats the status's alerts, which cover links, clocks and addresses all the time.
func checkAlerts(_ context.Context, _ *host, cfg *Config) []finding {
	if cfg.Self == "" {
		return []finding{skip("This check needs a running node.")}
	}

	// If there are alerts, summarize omits this first finding.
	all := []finding{fine("There are none.")}
	for _, alert := range cfg.Alerts {
		alert.Remedy = ""
		all = append(all, finding{
			status: api.FindingWarning,
			found:  alert.String() + ".",
			advice: "`holdfast status` gives the remedies.",
		})
	}
	return all
}
