package volumeserver

import (
	"slices"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
)

func TestFindClients(t *testing.T) {
	all := []state.ClientView{
		{ClientView: locks.ClientView{ID: 1 << 40, Owner: "Linux NFSv4.2 ws1", Addr: "10.0.0.7:800"}},
		{ClientView: locks.ClientView{ID: 11, Owner: "Linux NFSv4.1 some-id/ws1", Addr: "10.0.0.7:801"}},
		{ClientView: locks.ClientView{ID: 12, Owner: "ws2", Addr: "10.0.0.8", V3: true}},
		{ClientView: locks.ClientView{ID: 13, Owner: "ws1", Addr: "10.0.0.7", V3: true}},
		{ClientView: locks.ClientView{ID: 14, Owner: "ws2", Addr: "10.0.0.9", V3: true}},
		{ClientView: locks.ClientView{ID: 15, Owner: "Linux NFSv4.0 ws3/10.0.0.50", Addr: "10.0.0.10:800"}},
		{ClientView: locks.ClientView{ID: 16, Owner: "Linux NFSv4.0 ws3/some-id/fd00::50", Addr: "10.0.0.10:801"}},
		{ClientView: locks.ClientView{ID: 17, Owner: "Linux NFSv4.0 some-id/ws3", Addr: "10.0.0.10:802"}},
	}

	for which, want := range map[string][]locks.ClientID{
		"c": {12}, "10000000000": {1 << 40}, "10.0.0.8": {12}, "Linux NFSv4.2 ws1": {1 << 40},
		"10.0.0.7": {1 << 40, 11, 13}, "ws1": {1 << 40, 11, 13}, "ws3": {15, 16, 17}, "ws2": nil, "ws": nil,
	} {
		found, err := findClients(all, which)
		var got []locks.ClientID
		for _, c := range found {
			got = append(got, c.ID)
		}
		if !slices.Equal(got, want) || (err == nil) != (want != nil) {
			t.Errorf("%s: clients %d, %v; want %d", which, got, err, want)
		}
	}
}
