package cluster

import (
	"fmt"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/identity/identitytest"
)

func TestStandingOf(t *testing.T) {
	const randomSerial = "5e0f6c1d2b3a49788796a5b4c3d2e1f0" // as release 1.0 issued them
	authority := identitytest.New(t)
	node := authority.Node(1).Self()
	admin := authority.Admin("ada").Self()
	otherKey := authority.Admin("thief").Self().Key

	state := &State{
		NextNode: 4,
		Nodes:    []Node{{Number: 1, Serial: node.Serial}, {Number: 3, Serial: randomSerial}},
		Certificates: []Certificate{
			{Serial: admin.Serial, Name: "ada", Expires: admin.Expires},
			{Serial: randomSerial, Name: "ada", Expires: admin.Expires},
		},
	}

	type peer = identity.Peer
	for name, test := range map[string]struct {
		peer   peer
		change func(*peer)
		want   Standing
	}{
		"administrator": {admin, func(*peer) {}, StandingRecorded},
		"issued by 1.0": {admin, func(p *peer) { p.Serial = randomSerial }, StandingRecorded},
		"other serial":  {admin, func(p *peer) { p.Serial = "01" }, StandingUnknown},
		"other key":     {admin, func(p *peer) { p.Key = otherKey }, StandingRefused},
		"other name":    {admin, func(p *peer) { p.Name = "bob" }, StandingRefused},
		"other kind":    {admin, func(p *peer) { p.Kind = identity.KindMirror }, StandingRefused},
		"extended":      {admin, func(p *peer) { p.Expires = node.Expires }, StandingRefused},
		"node":          {node, func(*peer) {}, StandingRecorded},
		"renewed node":  {node, func(p *peer) { p.Serial = "01" }, StandingRecorded},
		"node of 1.0":   {node, func(p *peer) { p.Node = 3 }, StandingRecorded},
		"impostor":      {node, func(p *peer) { p.Key = otherKey }, StandingRefused},
		"former node":   {node, func(p *peer) { p.Node = 2 }, StandingRefused},
		"future node":   {node, func(p *peer) { p.Node = 4 }, StandingUnknown},
	} {
		test.change(&test.peer)
		if got := state.StandingOf(test.peer); got != test.want {
			t.Errorf("%s: standing %d, want %d", name, got, test.want)
		}
	}
}

// underBothVersions runs a test before and after the upgrade to a version is finalized.
func underBothVersions(t *testing.T, version uint32, test func(b *bench, final bool)) {
	for _, running := range []uint32{version - 1, version} {
		t.Run(fmt.Sprint(running), func(t *testing.T) {
			b := emptyBench(t)
			first := Node{Number: 1, Name: "a", Peer: "10.0.0.1:7420", MaxVersion: running}
			b.must(Command{Init: &Init{ID: "cid", Name: "c", Node: first}})
			test(b, running == version)
		})
	}
}

func (b *bench) addRemoteToken(issuer string) {
	b.t.Helper()
	expires := b.now.AddDate(1, 0, 0)
	token := &Token{ID: "t", Hash: []byte("h"), Role: RoleData, Issuer: issuer, Expires: expires}
	b.must(Command{AddToken: token, Remote: true})
}

func TestLockSuspendsRemoteTokens(t *testing.T) {
	underBothVersions(t, clusterversion.TokensObeyLocks, func(b *bench, final bool) {
		volume := b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}}).Number
		b.addRemoteToken("1")
		end := b.now.Add(time.Hour)
		b.must(Command{SetLock: &SetLock{Volume: uint32(volume), Until: end}})

		b.join("2", RoleData) // with a local token
		if b.m.State().CheckTokenUse("t", b.now) == nil {
			b.t.Error("the use of the remote token would be proposed")
		}

		node := Node{Name: "d", Peer: "10.0.0.4:7420", MaxVersion: clusterversion.Newest}
		use := Command{AddNode: &AddNode{Token: "t", Hash: []byte("h"), Node: node}}
		if final {
			b.now = end.Add(time.Hour) // only the leader's clock
			b.refused(CodeLocked, use)
			use.Agreed = end
		}
		b.must(use)
	})
}

func TestRevocationReachesPastExpiredIssuer(t *testing.T) {
	underBothVersions(t, clusterversion.DurableRecords, func(b *bench, final bool) {
		b.issue("1:", "2:1")
		b.addRemoteToken("2")
		b.now = b.now.Add(2 * time.Hour)
		b.issue("3:")

		b.must(Command{Revoke: &Revocation{Serial: "1"}})
		if removed := b.m.State().Token("t") == nil; removed != final {
			b.t.Errorf("the token was removed: %v, want %v", removed, final)
		}
	})
}

func TestRevocationSurvivesFlood(t *testing.T) {
	underBothVersions(t, clusterversion.DurableRecords, func(b *bench, final bool) {
		b.issue("1:")
		b.must(Command{Revoke: &Revocation{Serial: "1"}})

		flood := &change{state: b.m.State().clone()}
		for i := range maxRevoked {
			flood.addRevoked(Revocation{Serial: fmt.Sprint("f", i)})
		}

		revoked := flood.state.IsRevoked(0, "1")
		if revoked != final || len(flood.state.Revoked) != maxRevoked {
			b.t.Errorf("still revoked: %v, among %d; want %v, among %d",
				revoked, len(flood.state.Revoked), final, maxRevoked)
		}
	})
}
