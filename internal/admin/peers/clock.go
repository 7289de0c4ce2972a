package peers

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/network/link"
)

// AgreedTime returns the latest time that the clocks of a majority of the nodes have reached. No
// minority can advance it, or hold it back while the others respond. own is this node's time.
func (p *Peers) AgreedTime(ctx context.Context, nodes []cluster.Node, own time.Time) (time.Time, error) {
	ctx, cancel := pace.WithTimeout(ctx, AnswerTimeout)
	defer cancel()

	clocks := make([]time.Time, len(nodes)) // zero for a node that does not respond
	var asking sync.WaitGroup
	for i := range nodes {
		if nodes[i].Number == p.cfg.Self {
			clocks[i] = own
			continue
		}

		client, err := p.StatusClient(nodes[i].Number, "" /* by */)
		if err != nil {
			continue
		}
		asking.Go(func() {
			if status, err := client.Status(ctx, true /* local */); err == nil {
				clocks[i] = status.Time
			}
		})
	}
	asking.Wait()

	// With the latest clock first, the first n clocks have all reached the time of the nth. The
	// zero times of the nodes that did not respond come last.
	slices.SortFunc(clocks, func(a, b time.Time) int { return b.Compare(a) })
	majority := len(nodes)/2 + 1
	majorityResponds := len(clocks) >= majority && !clocks[majority-1].IsZero()
	if !majorityResponds {
		return time.Time{}, fmt.Errorf("the time must be confirmed by %d of the %d nodes, but fewer respond",
			majority, len(nodes))
	}
	return clocks[majority-1].Round(0), nil // without the monotonic reading
}

// clockTolerance is the difference up to which two clocks count as agreeing.
const clockTolerance = time.Minute

// MajorityTime returns the time on which a majority of the nodes agrees, if this node's clock
// differs from it. Unlike AgreedTime, it never prefers one clock to one other, so a wrong clock
// elsewhere cannot mislead a node whose own is right.
func (p *Peers) MajorityTime(
	ctx context.Context, nodes []cluster.Node, now func() time.Time,
) (_ time.Time, outvoted bool) {
	majority := len(nodes)/2 + 1
	if len(nodes) <= majority {
		return time.Time{}, false
	}

	ctx, cancel := pace.WithTimeout(ctx, AnswerTimeout)
	defer cancel()

	// Each node that responds adds how far its clock is ahead of this node's.
	var asking sync.WaitGroup
	var mu sync.Mutex
	var leads []time.Duration
	for i := range nodes {
		if nodes[i].Number == p.cfg.Self {
			continue
		}
		client, err := p.StatusClient(nodes[i].Number, "" /* by */)
		if err != nil {
			continue
		}

		asking.Go(func() {
			status, err := client.Status(ctx, true /* local */)
			if err != nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			leads = append(leads, status.Time.Sub(now().Round(0)))
			if undecided := len(nodes) - 1 - countNear(leads, 0); undecided < majority {
				cancel() // the rest cannot outvote this node, so one that is down causes no delay
			}
		})
	}
	asking.Wait()

	for _, lead := range leads {
		if lead.Abs() > clockTolerance && countNear(leads, lead) >= majority {
			return now().Round(0).Add(lead), true
		}
	}
	return time.Time{}, false
}

// countNear counts the clocks that agree with one that has the given lead.
func countNear(leads []time.Duration, lead time.Duration) (count int) {
	for _, other := range leads {
		if (other - lead).Abs() <= clockTolerance {
			count++
		}
	}
	return count
}

// ClockOf reads, to the second, the clock of a node that rejects this node's certificate. The
// protocol for joining needs no certificate, and each of its responses has a date.
func (p *Peers) ClockOf(ctx context.Context, number uint64) (time.Time, error) {
	const maxHeaderBytes = 4 << 10
	transport := &http.Transport{
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: maxHeaderBytes,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			conn, err := p.cfg.Dialer.DialFullSize(ctx, p.Address(number), number, link.ProtoJoin)
			if err != nil {
				return nil, err
			}
			return conn, nil
		},
	}

	// The host in the URL is a placeholder, because the transport always dials the node.
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://holdfast/", nil)
	if err != nil {
		return time.Time{}, err
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return time.Time{}, err
	}
	defer response.Body.Close()

	return http.ParseTime(response.Header.Get("Date"))
}
