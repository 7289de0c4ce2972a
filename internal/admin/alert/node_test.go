package alert

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// TestVoters checks which combinations of voters and responding nodes raise an alert.
func TestVoters(t *testing.T) {
	const here, gone = api.NodeAnswers, api.NodeSilent
	for _, tt := range []struct {
		name     string
		leader   string
		voters   []api.NodeState
		changing bool
		down     string // substring of the alert
		two      bool
	}{
		{"being made", "", nil, false, "", false},
		{"one", "a", []api.NodeState{here}, false, "", false},
		{"two", "a", []api.NodeState{here, here}, false, "", true},
		{"two on their way to three", "a", []api.NodeState{here, here}, true, "", false},
		{"one of two", "", []api.NodeState{here, gone}, false, "too few nodes are up", true},
		{"three", "a", []api.NodeState{here, here, here}, false, "", false},
		{"two of three", "a", []api.NodeState{here, here, gone}, false, "", false},
		{"three without a leader", "", []api.NodeState{here, here, here}, false, "has no leader", false},
		{"one of three", "", []api.NodeState{here, gone, gone}, false, "too few nodes are up", false},
		{"four", "a", []api.NodeState{here, here, here, here}, false, "", false},
		{"five", "a", []api.NodeState{here, here, here, gone, gone}, false, "", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &api.Status{
				ClusterLeader: tt.leader,
				Quorum:        api.Quorum{Majority: len(tt.voters)/2 + 1, Changing: tt.changing},
			}
			for i, state := range tt.voters {
				name := string(rune('a' + i))
				id := uint64(i + 1)
				s.Quorum.Voters = append(s.Quorum.Voters, api.VoterStatus{Node: name, ID: id, State: state})
				s.Nodes = append(s.Nodes, api.NodeStatus{Name: name, ID: id})
			}

			down := texts(s, "no-quorum")
			two := texts(s, "two-voters")
			wrongCount := len(down) > 1 || (tt.down == "") != (len(down) == 0)
			if wrongCount || !strings.Contains(strings.Join(down, ""), tt.down) {
				t.Errorf("got the no-quorum alerts %q, want only %q", down, tt.down)
			}
			if (len(two) > 0) != tt.two {
				t.Errorf("got the two-voters alerts %q, want any: %t", two, tt.two)
			}
		})
	}
}

// TestGroupWaitsForDataNode covers a majority that includes a witness but still cannot elect a
// leader.
func TestGroupWaitsForDataNode(t *testing.T) {
	s := &api.Status{
		Nodes: []api.NodeStatus{{Name: "a", ID: 1}, {Name: "b", ID: 2}, {Name: "w", ID: 3, Role: "witness"}},
		Quorum: api.Quorum{
			Majority: 2,
			Voters: []api.VoterStatus{
				{Node: "a", ID: 1, State: api.NodeSilent},
				{Node: "b", ID: 2},
				{Node: "w", ID: 3},
			},
		},
	}

	const want = "node a, which may have the latest changes, is not responding"
	if down := texts(s, "no-quorum"); len(down) != 1 || !strings.Contains(down[0], want) {
		t.Errorf("got the alerts %q, want one with %q", down, want)
	}
}

// TestFullDisksPreventElection checks that the network is not blamed if the nodes are connected,
// but too few of them have the space to record a vote.
func TestFullDisksPreventElection(t *testing.T) {
	for _, tt := range []struct {
		name       string
		fullNodes  int // of four voters
		volumeFull bool
		silent     []string
		disk       string // the full one
		explained  bool
	}{
		{"a majority has space", 1, false, nil, "", false},
		{"no majority has space", 2, false, nil, "", true},
		{"a volume is full too", 2, true, nil, "", true},
		{"too few nodes are up anyway", 2, false, []string{"c", "w"}, "", false},
		{"one node is silent and one is full", 1, false, []string{"c"}, "", true},
		{"the log is on another disk", 2, false, nil, "big", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := healthy()
			s.ClusterLeader = ""
			s.Quorum.Leaderless = time.Minute
			for i := range tt.fullNodes {
				s.Nodes[i].Faults = []api.Fault{{Kind: api.FaultDiskFull, Node: s.Nodes[i].Name, Detail: "/srv"}}
				s.Nodes[i].Faults[0].Setting = tt.disk
			}
			if tt.volumeFull {
				s.Volumes[0].Space = api.SpaceStatus{Full: true, Node: "a"}
			} else {
				s.Volumes = nil
			}
			silence(s, tt.silent...)

			var separate, explained bool
			alerts, _ := judged(s)
			for _, alert := range alerts {
				separate = separate || alert.Code == codeNoQuorum
				explained = explained || strings.Contains(alert.Detail, "As a result, the configuration cannot")
			}
			if explained != tt.explained || separate == tt.explained {
				t.Errorf("got the alerts %+v; want a full disk to explain the missing leader: %t", alerts, tt.explained)
			}
		})
	}
}

func TestStoppedProcessIsNotBehind(t *testing.T) {
	for heard, want := range map[api.NodeState]int{api.NodeSilent: 0, api.NodeAnswers: 1} {
		s := healthy()
		s.Nodes[2].State = api.NodeSilent
		s.Nodes[2].Connected = true
		s.Quorum.Voters[2].State = heard
		s.Quorum.Voters[2].Behind = time.Minute
		if got := texts(s, "node-behind"); len(got) != want {
			t.Errorf("the leader sees the node as %s: got the alerts %q, want %d", heard, got, want)
		}
	}
}

// TestLoneNewNodeAdvisesStart covers a node that has just joined when all others lose their power.
func TestLoneNewNodeAdvisesStart(t *testing.T) {
	withoutCopy := healthy()
	withoutCopy.Volumes = nil
	withoutCopy.ClusterLeader = ""
	withoutCopy.Quorum.Leaderless = time.Hour
	silence(withoutCopy, "b", "c", "w")

	for name, status := range map[string]*api.Status{"without a copy": withoutCopy, "not contacted": {Node: "a"}} {
		alerts := evaluate(status).alerts
		advisesStart := slices.ContainsFunc(alerts, func(alert api.Alert) bool {
			return slices.ContainsFunc(alert.Steps, func(step api.Step) bool { return step.Action == api.ActionStart })
		})
		if !advisesStart {
			t.Errorf("%s: got %+v, want the advice to start the other nodes", name, alerts)
		}
	}
}
