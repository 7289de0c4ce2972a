package alert

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// TestTrustWarnings checks the alerts of a node that cannot connect to other nodes because of
// certificates.
func TestTrustWarnings(t *testing.T) {
	const day = 24 * time.Hour
	const here, silent, refuses, expired = api.NodeAnswers, api.NodeSilent, api.NodeRefuses, api.NodeExpired
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.Local)

	type states []api.NodeState
	for _, tt := range []struct {
		name    string
		peers   states
		role    cluster.Role  // role of every node
		own     time.Duration // expiry of this node's certificate, relative to now
		newest  time.Duration // time of the latest event, relative to now
		want    []string      // substring of each alert, in order
		not     string
		removed bool
	}{
		{"all is well", states{here, here}, cluster.RoleData, day, -day, nil, "", false},
		{"silence", states{silent, silent}, cluster.RoleData, day, -day, nil, "", false},
		{
			"one refuses", states{refuses, here}, cluster.RoleData, day, -day,
			[]string{"node b rejects this node's certificate, so this node may have been removed"}, "delete", false,
		},
		{
			"the only one refuses", states{refuses}, cluster.RoleData, day, -day, []string{"compare the two clocks"},
			"delete", false,
		},
		{
			"one refuses, one is silent", states{refuses, silent}, cluster.RoleData, day, -day,
			[]string{"on node b does not list this node, stop holdfast here"}, "delete", false,
		},
		{"all refuse", states{refuses, refuses}, cluster.RoleData, day, -day, nil, "", true},
		{"all refuse what has ended", states{refuses, refuses}, cluster.RoleData, -day, -day,
			[]string{
				"this node's certificate expired on 2026-06-30 12:00:00. Compare the clocks (`date`) and, " +
					"if they agree, check the log of node a",
			}, "replace", false},
		{
			"a witness's has ended", states{refuses, refuses}, cluster.RoleWitness, -day, -day,
			[]string{"`holdfast node replace a`"}, "", false,
		},
		{
			"all refuse a node with a dead clock", states{refuses, refuses}, cluster.RoleData, 20 * 365 * day,
			9 * 365 * day,
			[]string{"this node's clock is wrong (it reads 2026-07-01 12:00:00)"}, "removed", false,
		},
		{
			"a dead clock, and one answers", states{refuses, here}, cluster.RoleData, day, 9 * 365 * day,
			[]string{"node b rejects"}, "is wrong", false,
		},
		{
			"leaders' clocks differ a little", states{refuses, refuses}, cluster.RoleData, day, time.Minute, nil, "",
			true,
		},
		{"all others' have ended", states{expired, expired}, cluster.RoleData, -day, -day,
			[]string{"The certificates of nodes b and c appear to have expired"}, "replace", false},
		{
			"the only other's has ended", states{expired}, cluster.RoleData, day, -day,
			[]string{"the certificate of node b expired on 2026-06-29 12:00:00. Compare the clocks"}, "replace", false,
		},
		{
			"one of two has ended", states{expired, here}, cluster.RoleData, day, -day,
			[]string{"the certificate of node b expired"}, "node c", false,
		},
		{
			"that of a witness has ended", states{expired, here}, cluster.RoleWitness, day, -day,
			[]string{"if they agree, run `holdfast node replace b`"}, "", false,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &api.Status{
				Node: "a",
				ID:   1,
				Time: now,
				Nodes: []api.NodeStatus{
					{Name: "a", ID: 1, Role: string(tt.role), State: api.NodeSelf, Expires: now.Add(tt.own)},
				},
			}
			for i, state := range tt.peers {
				node := api.NodeStatus{
					Name:    string(rune('b' + i)),
					ID:      uint64(i + 2),
					Role:    string(tt.role),
					State:   state,
					Expires: now.Add(60 * day),
				}
				if state == expired {
					node.Expires = now.Add(-2 * day)
				}
				s.Nodes = append(s.Nodes, node)
			}
			s.NewestEvent = now.Add(tt.newest)

			alerts, verdict := judged(s)
			if removed := verdict.Severity == api.SeverityRemoved; removed != tt.removed {
				t.Errorf("got the verdict %v, want the node reported as removed: %v", verdict, tt.removed)
			}

			trustCodes := []string{
				"clock-wrong", "own-certificate-expired", "certificate-expired", "certificate-refused",
			}
			var got []string
			for i := range alerts {
				if slices.Contains(trustCodes, alerts[i].Code) {
					got = append(got, alerts[i].String()+". "+alerts[i].Detail)
				}
			}

			if len(got) != len(tt.want) {
				t.Fatalf("got %d warnings %q, want %d with %q", len(got), got, len(tt.want), tt.want)
			}
			for i, warning := range got {
				saysTooMuch := tt.not != "" && strings.Contains(warning, tt.not)
				if !strings.Contains(warning, tt.want[i]) || saysTooMuch {
					t.Errorf("got the warning %q, want %q in it and not %q", warning, tt.want[i], tt.not)
				}
			}
		})
	}
}

// TestIsolatedByCertificates checks that when certificates prevent nodes from connecting, the cause
// is reported first and a volume's latest copy is not considered lost.
func TestIsolatedByCertificates(t *testing.T) {
	s := &api.Status{
		Node:    "e",
		ID:      2,
		Time:    time.Now(),
		Volumes: []api.VolumeStatus{{Name: "main", Members: []string{"d", "e", "w"}}},
		Nodes: []api.NodeStatus{
			{Name: "d", ID: 1, Role: string(cluster.RoleData), State: api.NodeRefuses},
			{Name: "e", ID: 2, Role: string(cluster.RoleData), State: api.NodeSelf},
			{Name: "w", ID: 3, Role: string(cluster.RoleWitness), State: api.NodeAnswers},
		},
	}

	got := texts(s, "")
	alerts, _ := judged(s)
	want := "only node d may have the latest data"
	if len(got) == 0 || !strings.Contains(got[0], want) || !strings.Contains(alerts[0].Remedy, "certificate problem") {
		t.Errorf("got the alerts %+v, want %q first, with a certificate problem in its remedy", alerts, want)
	}

	s.Nodes[2].State = api.NodeSilent
	want = "node d rejects this node's certificate"
	if got := texts(s, ""); len(got) == 0 || !strings.HasPrefix(got[0], want) {
		t.Errorf("with a silent witness: got the alerts %q, want %q first", got, want)
	}
}

// TestRemovedByRecover queries a node that is running again after `holdfast recover` on node c
// removed it.
func TestRemovedByRecover(t *testing.T) {
	atRisk := func(s *api.Status) {
		v := &s.Volumes[0]
		v.Safety = api.SafetyNone
		v.Replicas[2].Active = false
		v.Replicas[2].InSync = false
	}

	for name, change := range map[string]func(*api.Status){
		"the others serve with it": atRisk,
		"its volumes lack nothing": func(s *api.Status) { s.Volumes = s.Volumes[1:] },
		"it has no volumes":        func(s *api.Status) { s.Volumes = nil },
		"its volume has no leader": func(s *api.Status) { leaderlessFor(s, time.Minute) },
		"it is the only one back":  func(s *api.Status) { silence(s, "b", "w") },
		"its certificate has expired": func(s *api.Status) {
			atRisk(s)
			s.Nodes[0].Expires = s.Time.Add(-time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := healthy()
			s.Nodes[2].State = api.NodeRefuses
			change(s)

			_, verdict := judged(s)
			const want = "node a may have been removed (for example by `holdfast recover`) and, if so, " +
				"must be stopped: node c rejects it. The status below may be out of date, so query node c."
			if verdict.Text != want || verdict.Severity == api.SeverityOK {
				t.Errorf("got the verdict %+v, want %q and a severity other than OK", verdict, want)
			}
		})
	}
}
