package auditlog

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/right"
	"holdfast/internal/server/feature"
)

const peerPath = peerapi.Prefix + "/volumes/{volume}/audit"

var (
	// opSearch searches the audit log on one node.
	opSearch = api.Declare[api.AuditOptions, Part]("GET "+peerPath, right.Command)
	// opSupply returns records to a replica that lacks them.
	opSupply = api.Declare[Range, Page]("GET "+peerPath+"/records", right.Command)
	// opFetch makes a replica fetch the records that it lacks.
	opFetch = api.Declare[api.None, []uint64]("POST "+peerPath+"/fetch", right.Command)
)

// Routes implements feature.Plugin.
func (Plugin) Routes(node *feature.Node) []apiserver.Route {
	s := searcher{node: node}
	return []apiserver.Route{
		apiserver.HandleNamed(api.OpAudit, s.searchAll),
		apiserver.HandleNamed(opSearch, s.searchHere),
		feature.OnReplica(node, opSupply, (*auditor).supply),
		feature.OnReplica(node, opFetch, (*auditor).fetchMissing),
	}
}

// searcher searches the logs of a volume's replicas. It needs no leader, and no replica of its own.
type searcher struct{ node *feature.Node }

// searchAll implements api.OpAudit.
func (s searcher) searchAll(ctx context.Context, name string, options api.AuditOptions) (api.Audit, error) {
	vol, err := s.node.Cluster.Volume(name)
	if err != nil {
		return api.Audit{}, err
	}
	query, err := NewQuery(options)
	if err != nil {
		return api.Audit{}, err
	}

	state := s.node.Cluster.State()
	nodes := state.Servers(vol)
	parts := make([]Part, len(nodes))
	errs := make([]error, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() { parts[i], errs[i] = s.searchOn(ctx, node, name, options) })
	}
	asking.Wait()

	var found []Part
	var missing []string
	for i, node := range nodes {
		if errs[i] != nil {
			missing = append(missing, state.NodeName(node))
		} else {
			found = append(found, parts[i])
		}
	}
	if len(found) == 0 {
		return api.Audit{}, api.Errorf(http.StatusServiceUnavailable,
			"no copy of volume %s could be searched (see `holdfast status`): %v", name, errs)
	}

	result := query.Merge(name, found)
	slices.Sort(missing)
	result.Missing = missing
	return result, nil
}

// searchOn has a node search its log, for as long as it responds.
func (s searcher) searchOn(ctx context.Context, node uint64, name string, options api.AuditOptions) (Part, error) {
	if node == s.node.Number {
		return s.searchHere(ctx, name, options)
	}

	client, err := s.node.Peers.Client(node, "" /* by */)
	if err != nil {
		return Part{}, err
	}

	// A search may take any time, so no timeout could tell it from a node that has lost its power.
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()

	watching.Go(func() {
		defer cancel()
		for wait.Pause(ctx, peers.AnswerTimeout+time.Second) {
			if !s.node.Peers.Answers(ctx, node) {
				return
			}
		}
	})

	return opSearch.CallNamed(ctx, client.Conn, name, options)
}

// searchHere implements opSearch.
func (s searcher) searchHere(ctx context.Context, name string, options api.AuditOptions) (Part, error) {
	query, err := NewQuery(options)
	if err != nil {
		return Part{}, err
	}

	local, err := feature.ByName[*auditor](s.node, name)
	if err != nil {
		return Part{}, err
	}
	return local.search(ctx, query)
}
