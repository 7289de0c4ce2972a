// Package peers lets a node call the other nodes of its cluster.
package peers

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/durable"
)

// Peers holds the other nodes' addresses and API clients. Requests that are forwarded on behalf of
// different callers use separate clients.
type Peers struct {
	cfg Config

	mu      sync.Mutex
	clients map[clientKey]*peerapi.Client

	sightingsMu sync.Mutex
	sightings   map[uint64]sighting // by node

	// hosts holds the last resolved addresses of the nodes that are configured by name.
	hosts      atomic.Pointer[map[string][]netip.Addr]
	linkFaults atomic.Pointer[[]api.Fault]
}

// Config holds the dependencies of Peers.
type Config struct {
	Self   uint64 // this node's ID
	State  func() *cluster.State
	Dialer *link.Dialer
	Log    *slog.Logger
}

// clientKey identifies a cached client.
type clientKey struct {
	node uint64
	by   string // the caller on whose behalf requests are forwarded, if any
	bulk bool   // for file data, which relays do not carry
	// address keeps requests from waiting on connections to where the node used to be.
	address string
}

// maxClients limits the number of cached clients and thus their connections.
const maxClients = 64

// New returns the peers of a node.
func New(cfg Config) *Peers {
	return &Peers{cfg: cfg, clients: make(map[clientKey]*peerapi.Client), sightings: make(map[uint64]sighting)}
}

// Client returns an API client for another data node. It returns an error for a witness, even if
// the witness leads the cluster, because callers act on the responses, in some cases as root.
// by names the caller on whose behalf requests are forwarded, and is empty for the node's own.
func (p *Peers) Client(number uint64, by string) (*peerapi.Client, error) {
	return p.dataClient(clientKey{node: number, by: by})
}

// BulkClient is like Client, for requests that carry file data.
func (p *Peers) BulkClient(number uint64, by string) (*peerapi.Client, error) {
	return p.dataClient(clientKey{node: number, by: by, bulk: true})
}

func (p *Peers) dataClient(key clientKey) (*peerapi.Client, error) {
	if durable.IsWitness(key.node) {
		return nil, api.Errorf(http.StatusServiceUnavailable,
			"node %s is a witness, whose responses are not trusted: ask a data node", p.cfg.State().NodeName(key.node))
	}
	return p.client(key)
}

// StatusClient is like Client but accepts any node, including a witness. Use it only to request
// status, measurements or files for a bug report, and to hand a node its own keys.
func (p *Peers) StatusClient(number uint64, by string) (*peerapi.Client, error) {
	return p.client(clientKey{node: number, by: by})
}

// client returns the cached client for a key, or creates it. A full cache is emptied first.
func (p *Peers) client(key clientKey) (*peerapi.Client, error) {
	member := p.cfg.State().Node(key.node)
	if member == nil {
		return nil, api.Errorf(http.StatusNotFound, "there is no node %d", key.node)
	}
	key.address = p.AddressOf(member)

	p.mu.Lock()
	defer p.mu.Unlock()

	if cached := p.clients[key]; cached != nil {
		return cached, nil
	}
	if len(p.clients) >= maxClients {
		for _, cached := range p.clients {
			cached.Close()
		}
		clear(p.clients)
	}

	where := fmt.Sprintf("node %s at %s", member.Name, key.address)
	dial := func(ctx context.Context) (net.Conn, error) { return p.dial(ctx, key) }
	client := peerapi.NewRemoteClient(where, key.by, dial)
	if durable.IsWitness(key.node) {
		client.Distrust()
	}
	p.clients[key] = client
	return client, nil
}

// dial opens a connection for the client with the given key.
func (p *Peers) dial(ctx context.Context, key clientKey) (net.Conn, error) {
	// Look the node up for each connection, because its address may change.
	member := p.cfg.State().Node(key.node)
	if member == nil {
		return nil, fmt.Errorf("node %d was removed", key.node)
	}

	limited, cancel := pace.WithTimeout(ctx, AnswerTimeout)
	defer cancel()

	var conn *link.Conn
	var err error
	// Only DialCalls tries relays, which are not meant for file data.
	if key.bulk {
		conn, err = p.cfg.Dialer.Dial(limited, p.AddressOf(member), key.node, link.ProtoAPI)
	} else {
		conn, err = p.cfg.Dialer.DialCalls(limited, p.AddressOf(member), key.node)
	}
	if err != nil {
		return nil, &UnreachableError{err: err}
	}
	return conn, nil
}

// UnreachableError reports that connecting to a node failed, so the request was not sent.
type UnreachableError struct{ err error }

// Error returns the text of the connection's error.
func (e *UnreachableError) Error() string { return e.err.Error() }

// Unwrap returns the connection's error.
func (e *UnreachableError) Unwrap() error { return e.err }

// AnswerTimeout is how long another node may take to respond before it is considered unresponsive.
// Pass it to pace.WithTimeout, which lengthens it while the nodes are slow.
const AnswerTimeout = time.Second

// Answers reports whether a node is responding.
func (p *Peers) Answers(ctx context.Context, number uint64) bool {
	if number == p.cfg.Self {
		return true
	}
	client, err := p.StatusClient(number, "" /* by */)
	if err != nil {
		return false
	}

	limited, cancel := pace.WithTimeout(ctx, AnswerTimeout)
	defer cancel()
	_, err = client.Status(limited, true /* local */)
	return err == nil
}

// Contact is what it takes to reach a node and to recognize it.
type Contact struct {
	Address string
	Serial  string // see cluster.Node.Serial
}

// AskForNodes asks the nodes at the given addresses for the cluster's members. The keys of both
// maps are node IDs. A false response cannot admit a peer that has no certificate.
func (p *Peers) AskForNodes(ctx context.Context, nodes map[uint64]string) map[uint64]Contact {
	reported := make(map[uint64]Contact)
	for number, address := range nodes {
		client := peerapi.NewRemoteClient(address, "" /* by */, func(ctx context.Context) (net.Conn, error) {
			return p.cfg.Dialer.Dial(ctx, address, number, link.ProtoAPI)
		})
		if durable.IsWitness(number) {
			client.Distrust()
		}

		limited, cancel := pace.WithTimeout(ctx, AnswerTimeout)
		status, _ := client.Status(limited, true /* local */) // another node may respond
		cancel()
		client.Close()

		// The limit keeps a false response from adding any number of nodes.
		accepted := min(len(status.Nodes), 2*cluster.MaxNodes)
		for _, node := range status.Nodes[:accepted] {
			_, alreadyReported := reported[node.ID]
			// A witness must not overwrite an entry, because only data nodes report serial numbers.
			if alreadyReported && durable.IsWitness(number) {
				continue
			}
			reported[node.ID] = Contact{Address: node.Peer, Serial: node.Serial}
		}
	}
	return reported
}

// Close closes the connections to the other nodes.
func (p *Peers) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, client := range p.clients {
		client.Close()
	}
}

// Addresses returns the known IP addresses of the other nodes.
func (p *Peers) Addresses() []netip.Addr {
	var all []netip.Addr
	resolved := p.hosts.Load()
	for _, host := range p.peerHosts() {
		if addr, err := netip.ParseAddr(host); err == nil {
			all = append(all, addr)
		} else if resolved != nil {
			all = append(all, (*resolved)[host]...)
		}
	}
	return all
}

// peerHosts returns the IP address or host name of each of the other nodes.
func (p *Peers) peerHosts() []string {
	var hosts []string
	state := p.cfg.State()
	for i := range state.Nodes {
		node := &state.Nodes[i]
		if host, _, err := net.SplitHostPort(p.AddressOf(node)); err == nil && node.Number != p.cfg.Self {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// Resolve resolves and caches the other nodes' host names, for callers that cannot wait for a DNS
// lookup.
func (p *Peers) Resolve(ctx context.Context) {
	resolved := map[string][]netip.Addr{}
	names := p.peerHosts()
	if old := p.hosts.Load(); old != nil {
		// If a lookup fails, the old address is probably still valid.
		for host, addrs := range *old {
			if slices.Contains(names, host) {
				resolved[host] = addrs
			}
		}
	}

	for _, host := range names {
		if _, err := netip.ParseAddr(host); err == nil {
			continue // it is an address already
		}

		limited, cancel := pace.WithTimeout(ctx, AnswerTimeout)
		addrs, err := platform.Lookup(limited, host)
		cancel()
		if err != nil {
			if _, known := resolved[host]; !known {
				resolved[host] = nil // so that the warning is logged only once
				p.cfg.Log.Warn("failed to resolve a node's name", "host", host, "err", err)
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

// Unconfirmed waits until all other nodes have applied the cluster's commands up to the given
// cluster.State.Count, or ctx is done. It returns the names of the nodes that have not.
func (p *Peers) Unconfirmed(ctx context.Context, count uint64) []string {
	const poll = 20 * time.Millisecond

	names := wait.Each(p.cfg.State().Nodes, func(node cluster.Node) string {
		if node.Number == p.cfg.Self {
			return ""
		}

		for pause := poll; ; pause *= 2 {
			if client, err := p.StatusClient(node.Number, "" /* by */); err == nil {
				if progress, err := client.Progress(ctx); err == nil && progress.Count >= count {
					return ""
				}
			}
			if !wait.Pause(ctx, pause) {
				return node.Name
			}
		}
	})
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}
