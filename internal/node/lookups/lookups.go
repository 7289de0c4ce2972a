// Package lookups tells administrators what a node's machine knows: the names of users and Unix
// groups, and the networks that it is in.
package lookups

import (
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/platform"
	"holdfast/internal/nfs/idmap"
)

const (
	// idTimeout is how long a request waits for the names of IDs, which only decorate a list. The
	// lookups go on, so the next request gets them from the cache.
	idTimeout = time.Second
	// nameTimeout is longer, because a caller that asks for the ID of a name cannot do without it.
	nameTimeout = 4 * time.Second

	maxNetworks = 32
)

// Service answers the lookups. It is safe for concurrent use.
type Service struct {
	machine platform.Platform
	peer    string
	// table is not one of the volumes', so that administrators never delay a client's lookup.
	table *idmap.Table
	owner func(client netip.Addr, owner string, group bool) (string, <-chan struct{})
}

// New returns the Service of a node that other nodes reach at peer.
func New(machine platform.Platform, peer string) *Service {
	// A failed lookup leaves a number without its name, which is no reason for a warning.
	table := idmap.New(slog.New(slog.DiscardHandler))
	return &Service{machine: machine, peer: peer, table: table, owner: table.Owner}
}

// Run queries the name service until ctx is done.
func (s *Service) Run(ctx context.Context) { s.table.Run(ctx) }

// Routes returns the routes of the operations.
func (s *Service) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpAccounts, s.Accounts),
		apiserver.Handle(api.OpNetworks, s.Networks),
	}
}

// question is a user or a group that was asked for by its ID or its name.
type question struct{ kind, text string }

func (q question) id() (id uint32, isID bool) {
	number, err := strconv.ParseUint(q.text, 10, 32)
	return uint32(number), err == nil
}

// Accounts implements api.OpAccounts.
func (s *Service) Accounts(ctx context.Context, options api.AccountOptions) ([]api.Account, error) {
	if len(options.Users)+len(options.Groups) > api.MaxAccounts {
		return nil, api.Errorf(http.StatusBadRequest, "ask for at most %d users and groups", api.MaxAccounts)
	}

	var questions []question
	for _, text := range options.Users {
		questions = append(questions, question{kind: api.OwnerUser, text: text})
	}
	for _, text := range options.Groups {
		questions = append(questions, question{kind: api.OwnerGroup, text: text})
	}

	// All lookups are queued before the first is awaited, so that they share the time.
	timeout := idTimeout
	var pending []<-chan struct{}
	for _, asked := range questions {
		if _, isID := asked.id(); !isID {
			timeout = nameTimeout
		}
		if _, settled := s.lookUp(asked); settled != nil {
			pending = append(pending, settled)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for _, settled := range pending {
		select {
		case <-settled:
		case <-ctx.Done():
		}
	}

	var accounts []api.Account
	for _, asked := range questions {
		if account, _ := s.lookUp(asked); account.Name != "" {
			accounts = append(accounts, account)
		}
	}
	return accounts, nil
}

// lookUp never blocks. The account has no name if it is unknown, or while settled is still open.
func (s *Service) lookUp(asked question) (account api.Account, settled <-chan struct{}) {
	isGroup := asked.kind == api.OwnerGroup
	if id, isID := asked.id(); isID {
		name, settled := s.owner(netip.Addr{}, strconv.FormatUint(uint64(id), 10), isGroup)
		return api.Account{Kind: asked.kind, ID: id, Name: name}, settled
	}

	// The table knows a name by its domain, which may be empty.
	qualified := asked.text
	if !strings.Contains(qualified, "@") {
		qualified += "@"
	}
	answer, settled := s.owner(netip.Addr{}, qualified, isGroup)
	id, found := question{text: answer}.id()
	if !found {
		return api.Account{}, settled
	}
	return api.Account{Kind: asked.kind, ID: id, Name: asked.text}, nil
}

// NameOwners adds the names that are known by now to the owners in a status, which lists only a
// few of each volume. It never blocks, and the others are looked up for the next status.
func (s *Service) NameOwners(status *api.Status) {
	named := func(owners []api.QuotaUse) []api.QuotaUse {
		owners = slices.Clone(owners)
		for i, owner := range owners {
			account, _ := s.lookUp(question{kind: owner.Kind, text: strconv.FormatUint(uint64(owner.ID), 10)})
			owners[i].Name = account.Name
		}
		return owners
	}

	for i := range status.Volumes {
		if shared := status.Volumes[i].Datasets; shared != nil {
			summary := *shared // the volume's leader keeps the original
			summary.OwnerQuotas = named(summary.OwnerQuotas)
			summary.LargestUsers = named(summary.LargestUsers)
			status.Volumes[i].Datasets = &summary
		}
	}
}

// Networks implements api.OpNetworks.
func (s *Service) Networks(context.Context, api.None) ([]string, error) {
	addresses, err := s.machine.Addrs(nil /* all interfaces */)
	if err != nil {
		return nil, err
	}
	peer, _ := netip.ParseAddrPort(s.peer) // for a host name, the machine's own order stays
	return networksOf(addresses, peer.Addr()), nil
}

// networksOf returns the networks of a machine's addresses in which it can have clients, starting
// with that of peer.
func networksOf(addresses []netip.Prefix, peer netip.Addr) []string {
	var first, others []string
	for _, address := range addresses {
		network := address.Masked().String()
		switch {
		case address.IsSingleIP() || slices.Contains(first, network) || slices.Contains(others, network):
		case address.Contains(peer):
			first = append(first, network)
		case address.Addr().IsGlobalUnicast() && len(others) < maxNetworks:
			others = append(others, network)
		}
	}
	return append(first, others...)
}
