// Package peers is how a node talks to the others of its cluster.
package peers

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/replica"
)

// Peers are the other nodes: API clients of them, one for each node and for each person that
// requests are passed on for, and their addresses.
type Peers struct {
	cfg Config

	mu      sync.Mutex
	clients map[client]*api.Client

	// hosts are the addresses of the nodes that are given by name, as they were resolved last.
	hosts atomic.Pointer[map[string][]netip.Addr]
}

// Config is what Peers work with.
type Config struct {
	Self   uint64 // this node's number
	State  func() *cluster.State
	Dialer *link.Dialer
	Log    *slog.Logger
}

type client struct {
	node uint64
	by   string
}

// maxClients bounds how many are kept, with their connections.
const maxClients = 64

// New returns the peers of a node.
func New(c Config) *Peers { return &Peers{cfg: c, clients: make(map[client]*api.Client)} }

// Client returns a client of the API of another data node. It refuses a witness, even one that
// leads the cluster: callers act on the answers, some of them as root.
func (p *Peers) Client(number uint64, by string) (*api.Client, error) {
	if replica.IsWitness(number) {
		return nil, api.Errorf(http.StatusServiceUnavailable, "node %s is a witness, whose answers do not count: ask a data node", p.cfg.State().NodeName(number))
	}
	return p.StatusClient(number, by)
}

// StatusClient is Client for asking any node, including a witness, for its status only.
func (p *Peers) StatusClient(number uint64, by string) (*api.Client, error) {
	member := p.cfg.State().Node(number)
	if member == nil {
		return nil, api.Errorf(http.StatusNotFound, "there is no node %d", number)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	key := client{number, by}
	if c := p.clients[key]; c != nil {
		return c, nil
	}
	if len(p.clients) >= maxClients {
		for k, c := range p.clients {
			c.Close()
			delete(p.clients, k)
		}
	}
	c := api.NewRemoteClient(fmt.Sprintf("node %s at %s", member.Name, member.Peer), by, func(ctx context.Context) (net.Conn, error) {
		// Asked again for each connection: the address may change.
		now := p.cfg.State().Node(number)
		if now == nil {
			return nil, fmt.Errorf("node %d was removed", number)
		}
		limited, cancel := context.WithTimeout(ctx, AnswerTimeout)
		defer cancel()
		conn, err := p.cfg.Dialer.Dial(limited, now.Peer, number, link.ProtoAPI)
		if err != nil {
			return nil, &UnreachedError{err}
		}
		return conn, nil
	})
	if replica.IsWitness(number) {
		c.Distrust()
	}
	p.clients[key] = c
	return c, nil
}

// UnreachedError is that of a node that could not be connected to: what was to be asked of it has
// not been sent.
type UnreachedError struct{ err error }

func (e *UnreachedError) Error() string { return e.err.Error() }

func (e *UnreachedError) Unwrap() error { return e.err }

// AnswerTimeout is how long another node may take to answer before it counts as silent.
const AnswerTimeout = time.Second

// Answers reports whether another node is there.
func (p *Peers) Answers(ctx context.Context, number uint64) bool {
	if number == p.cfg.Self {
		return true
	}
	c, err := p.StatusClient(number, "")
	if err != nil {
		return false
	}
	limited, cancel := context.WithTimeout(ctx, AnswerTimeout)
	defer cancel()
	_, err = c.Status(limited, true)
	return err == nil
}

// AskForNodes asks some nodes which nodes the cluster has. Both are addresses by numbers. What a
// node says lets nobody in who has no certificate.
func (p *Peers) AskForNodes(ctx context.Context, whom map[uint64]string) map[uint64]string {
	told := make(map[uint64]string)
	for number, address := range whom {
		c := api.NewRemoteClient(address, "", func(ctx context.Context) (net.Conn, error) {
			return p.cfg.Dialer.Dial(ctx, address, number, link.ProtoAPI)
		})
		if replica.IsWitness(number) {
			c.Distrust()
		}
		limited, cancel := context.WithTimeout(ctx, AnswerTimeout)
		s, _ := c.Status(limited, true) // another one may answer
		cancel()
		c.Close()
		for _, n := range s.Nodes[:min(len(s.Nodes), 2*cluster.MaxNodes)] {
			told[n.ID] = n.Peer
		}
	}
	return told
}

// Close ends the connections to them.
func (p *Peers) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.clients {
		c.Close()
	}
}

// Addresses are the IP addresses of the other nodes, as far as they are known.
func (p *Peers) Addresses() []netip.Addr {
	var all []netip.Addr
	resolved := p.hosts.Load()
	for _, host := range p.names() {
		if a, err := netip.ParseAddr(host); err == nil {
			all = append(all, a)
		} else if resolved != nil {
			all = append(all, (*resolved)[host]...)
		}
	}
	return all
}

// names are the hosts of the other nodes, addresses or names.
func (p *Peers) names() []string {
	var hosts []string
	s := p.cfg.State()
	for i := range s.Nodes {
		if host, _, err := net.SplitHostPort(s.Nodes[i].Peer); err == nil && s.Nodes[i].Number != p.cfg.Self {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// Resolve looks the names of other nodes up, so that their addresses are known when there is
// no time to ask.
func (p *Peers) Resolve(ctx context.Context) {
	resolved := map[string][]netip.Addr{}
	names := p.names()
	if old := p.hosts.Load(); old != nil {
		maps.Copy(resolved, *old) // what cannot be resolved now is likely to be where it was
		maps.DeleteFunc(resolved, func(host string, _ []netip.Addr) bool { return !slices.Contains(names, host) })
	}
	for _, host := range names {
		if _, err := netip.ParseAddr(host); err == nil {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, AnswerTimeout)
		addrs, err := net.DefaultResolver.LookupNetIP(limited, "ip", host)
		cancel()
		if err != nil {
			if _, known := resolved[host]; !known {
				resolved[host] = nil // it is said once
				p.cfg.Log.Warn("the name of a node cannot be resolved", "host", host, "err", err)
			}
			continue
		}
		for i := range addrs {
			addrs[i] = addrs[i].Unmap()
		}
		resolved[host] = addrs
	}
	p.hosts.Store(&resolved)
}
