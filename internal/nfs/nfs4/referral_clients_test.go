package nfs4

import (
	"bytes"
	"slices"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// TestReferralsByClient checks that referrals suit the client, except in a reply that nodes of
// release 1.0 compute too.
func TestReferralsByClient(t *testing.T) {
	const far, near = "10.99.0.60", "192.0.2.60"
	for _, test := range []struct {
		name            string
		version         uint32
		logged, adapted bool
	}{
		{name: "read before finalizing", version: clusterversion.Oldest, adapted: true},
		{name: "logged before finalizing", version: clusterversion.Oldest, logged: true},
		{name: "logged", version: clusterversion.ReferralsByClient, logged: true, adapted: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := &server{t: t, store: store.NewMem(), now: 1_700_000_000e9, auth: rootAuth}
			s.open()
			version := volume.VersionPayload(test.version, schema.Secret{1})
			s.apply(&volume.Entry{Kind: volume.EntryVersion, Payload: version})

			home := exportAt("/org/home")
			home.Traits.Referral = exportfs.Referral{Path: "/users", Servers: far + "+" + near}
			s.setExports(exportAt("/org"), home, exportAt("/org/team"))
			c := s.newClient("a")
			s.logged = test.logged

			results := c.ok(putrootfh(), lookup("org"), lookup("home"), getattr(attrFSLocations))
			locations := attrsOf(results[3]).AttrVals
			nearFirst := bytes.Index(locations, []byte(near)) < bytes.Index(locations, []byte(far))
			if nearFirst != test.adapted {
				t.Errorf("got the locations %q; want %s first: %v", locations, near, test.adapted)
			}

			s.rules = s.rules[:1] // only /org admits the client
			want := []string{"home", "team"}
			if test.adapted {
				want = []string{"team"}
			}
			if got := c.list(putrootfh(), lookup("org")); !slices.Equal(got, want) {
				t.Errorf("the listing has %q, want %q", got, want)
			}
		})
	}
}
