package cluster

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
)

// TestRights lists the rights of each party. When you add a right, decide here which parties have
// it.
func TestRights(t *testing.T) {
	const people, nodes, data, all = "LAO", "DW", "D", "LAORDWUFVT"
	parties := map[byte]Party{
		'L': PartyLocal,
		'A': PartyAdmin,
		'R': PartyReader,
		'D': PartyData,
		'W': PartyWitness,
		'U': PartyWebAdmin,
		'V': PartyViewer,
		'O': PartyOwner,
		'F': PartyRestorer,
		'T': PartyViewerToken,
		'M': PartyMirror,
		'-': "",
	}
	want := map[right.Right]string{
		right.Vote:    nodes,
		right.Report:  nodes,
		right.Renew:   nodes,
		right.Status:  all,
		right.Forward: data,
		right.Vouch:   data,
		right.Run:     "L" + data,
		right.Command: "L" + data,
		right.Read:    people + "RUFVT" + data,
		right.Names:   people + "RUFT" + data,
		right.Files:   people + "F" + data,
		right.Change:  people + "U" + data,
		right.Data:    people + data,
		right.Certify: people,
		right.Mirror:  "M",
		right.Local:   "L",
	}

	for name, party := range parties {
		for right, senders := range want {
			allowed := slices.Contains([]byte(senders), name)
			if err := party.CheckRight(right); (err == nil) != allowed {
				t.Errorf("%q asks for %s: got %v, want allowed=%v", party, right, err, allowed)
			}
		}
		for _, right := range rights[party] {
			if want[right] == "" {
				t.Errorf("%q may %s, of which this test says nothing", party, right)
			}
		}
	}
}

func TestPartyOf(t *testing.T) {
	const witness, odd = 3 | durable.WitnessBit, 4
	s := &State{
		Nodes: []Node{
			{Number: 1, Role: RoleData},
			{Number: witness, Role: RoleWitness},
			{Number: odd, Role: RoleWitness},
		},
	}
	for _, tt := range []struct {
		peer identity.Peer
		want Party
	}{
		{identity.Peer{}, ""},
		{identity.Peer{Kind: identity.KindAdmin, Name: "alice"}, PartyAdmin},
		{identity.Peer{Kind: identity.KindReader, Name: "nagios"}, PartyReader},
		{identity.Peer{Kind: identity.KindMirror, Name: "paris"}, PartyMirror},
		{identity.Peer{Kind: identity.KindNode, Node: 1}, PartyData},
		{identity.Peer{Kind: identity.KindNode, Node: 9}, PartyData}, // joined a moment ago
		{identity.Peer{Kind: identity.KindNode, Node: witness}, PartyWitness},
		{identity.Peer{Kind: identity.KindNode, Node: 9 | durable.WitnessBit}, PartyWitness},
		{identity.Peer{Kind: identity.KindNode, Node: odd}, PartyWitness},
	} {
		if got := s.PartyOf(tt.peer); got != tt.want {
			t.Errorf("%v is %q, want %q", tt.peer, got, tt.want)
		}
	}
}

// TestCommandNeeds checks that a caller cannot smuggle in a command alongside one that it is
// allowed to send.
func TestCommandNeeds(t *testing.T) {
	report := &ReportNode{Number: 3}
	for _, tt := range []struct {
		name string
		cmd  Command
		node uint64
		want right.Right
	}{
		{"of itself", Command{ID: "x", Time: time.Unix(1, 0), ReportNode: report}, 3, right.Report},
		{"of another node", Command{ReportNode: report}, 4, right.Vouch},
		{"of nobody", Command{ReportNode: &ReportNode{}}, 0, right.Vouch},
		{"with a token beside it", Command{ReportNode: report, AddToken: &Token{ID: "x"}}, 3, right.Vouch},
		{"a machine that joins", Command{AddNode: &AddNode{}}, 3, right.Vouch},
		{"a certificate that was made", Command{AddCertificate: &Certificate{}}, 3, right.Vouch},
		{"anything else", Command{RemoveVolume: &RemoveVolume{}}, 3, right.Command},
		{"nothing", Command{}, 3, right.Command},
	} {
		if got := tt.cmd.RequiredRight(tt.node); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

// TestReportIsChecked checks that the only command that a witness may send is validated, because
// its text reaches terminals.
func TestReportIsChecked(t *testing.T) {
	for report, valid := range map[*ReportNode]bool{
		{Peer: "[fd00::1]:7420", Release: "0.2.0 (devel)", Serial: "0a1b"}: true,
		{Peer: "[fe80::1%eth0.7]:7420"}:                                    true,
		{Peer: "nfs-1.example.com.:7420"}:                                  true,
		{Peer: "x;reboot;#:7420"}:                                          false,
		{Peer: "[::1%$(id)]:7420"}:                                         false,
		{Peer: "-oProxyCommand:7420"}:                                      false,
		{Peer: "a:`id`"}:                                                   false,
		{Peer: "a\nb:7420"}:                                                false,
		{Release: "\x1b[2J"}:                                               false,
		{Serial: strings.Repeat("0", 1000)}:                                false,
	} {
		if err := (&Command{ReportNode: report}).Check(); (err == nil) != valid {
			t.Errorf("%+v: got %v, want valid=%v", report, err, valid)
		}
	}
}

func TestReportRejectsForeignClaims(t *testing.T) {
	b := newBench(t)
	b.join("2", RoleData)
	witness := b.join("3", RoleWitness)
	b.must(Command{AddCertificate: &Certificate{Serial: "0a1b", Name: "alice", Expires: b.now.Add(time.Hour)}})
	spec := config.VolumeSpec{
		Name:    "main",
		Address: config.Address{Kind: config.AddressIP, IP: config.Prefix(netip.MustParsePrefix("10.0.0.100/24"))},
	}
	spec.Complete()
	b.must(Command{AddVolume: &AddVolume{Spec: spec}})

	b.must(Command{ReportNode: &ReportNode{Number: witness, Serial: "0a1b"}})
	b.must(Command{Revoke: &Revocation{Serial: "0a1b"}})
	b.refused(CodeConflict, Command{ReportNode: &ReportNode{Number: witness, Peer: "10.0.0.100:7420"}})
}
