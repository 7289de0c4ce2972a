package lookups

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
)

func TestAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		known := map[string]string{"1000": "alice", "alice@": "1000", "bob@example.com": "1001"}
		service := &Service{owner: func(_ netip.Addr, owner string, group bool) (string, <-chan struct{}) {
			if group {
				return "", make(chan struct{}) // the directory of groups hangs
			}
			return known[owner], nil
		}}

		began := time.Now()
		options := api.AccountOptions{Users: []string{"7", "1000"}, Groups: []string{"1", "2", "3"}}
		got, err := service.Accounts(t.Context(), options)
		alice := api.Account{Kind: api.OwnerUser, ID: 1000, Name: "alice"}
		if err != nil || !slices.Equal(got, []api.Account{alice}) || time.Since(began) != idTimeout {
			t.Errorf("by ID: got %v, %v after %v; want only alice after %v", got, err, time.Since(began), idTimeout)
		}

		got, err = service.Accounts(t.Context(), api.AccountOptions{Users: []string{"alice", "eve", "bob@example.com"}})
		want := []api.Account{alice, {Kind: api.OwnerUser, ID: 1001, Name: "bob@example.com"}}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("by name: got %v, %v; want %v", got, err, want)
		}

		shared := &api.DatasetSummary{OwnerQuotas: []api.QuotaUse{
			{Kind: api.OwnerUser, ID: 1000}, {Kind: api.OwnerGroup, ID: 1000},
		}}
		status := api.Status{Volumes: []api.VolumeStatus{{Datasets: shared}}}
		service.NameOwners(&status)
		named := status.Volumes[0].Datasets.OwnerQuotas
		if named[0].Owner() != "user alice" || named[1].Owner() != "group 1000" || shared.OwnerQuotas[0].Name != "" {
			t.Errorf("in a status: got %v, want the user's name, and that only in a copy", named)
		}

		tooMany := api.AccountOptions{Users: make([]string, api.MaxAccounts+1)}
		if _, err := service.Accounts(t.Context(), tooMany); err == nil {
			t.Error("too many users: got no error, want a refusal")
		}
	})
}

func TestNetworks(t *testing.T) {
	var addresses []netip.Prefix
	for _, text := range []string{
		"127.0.0.1/8", "192.168.1.5/24", "10.0.4.11/22", "10.0.4.50/22", "10.9.9.9/32", "fe80::1/64", "fd00::11/64",
	} {
		addresses = append(addresses, netip.MustParsePrefix(text))
	}

	got := networksOf(addresses, netip.MustParseAddr("10.0.4.11"))
	if want := []string{"10.0.4.0/22", "192.168.1.0/24", "fd00::/64"}; !slices.Equal(got, want) {
		t.Errorf("got the networks %v, want %v", got, want)
	}
}
