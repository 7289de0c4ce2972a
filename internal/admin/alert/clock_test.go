package alert

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// clockStatus returns the status reported by node a when the clocks of nodes b, c and so on are
// ahead of its own by the given offsets.
func clockStatus(uncertainty time.Duration, offsets ...time.Duration) *api.Status {
	status := &api.Status{
		Node:          "a",
		ID:            1,
		ClusterLeader: "a",
		Time:          time.Now(),
		Nodes:         []api.NodeStatus{{Name: "a", ID: 1, State: api.NodeSelf}},
	}
	for i := range offsets {
		node := api.NodeStatus{
			Name:             string(rune('b' + i)),
			ID:               uint64(i + 2),
			State:            api.NodeAnswers,
			ClockOffset:      &offsets[i],
			ClockUncertainty: uncertainty,
		}
		status.Nodes = append(status.Nodes, node)
	}
	return status
}

func TestClockWarning(t *testing.T) {
	const ms, sec = time.Millisecond, time.Second
	type offsets []time.Duration
	const most = ", compared with most nodes"
	const differ = ", compared with node a (either may be wrong)"

	for _, tt := range []struct {
		name        string
		uncertainty time.Duration
		offsets     offsets
		want        []string // the alerts
	}{
		{"alone", 0, nil, nil},
		{"as they should be", ms, offsets{3 * ms, -5 * ms}, nil},
		{"nearly a second", 0, offsets{999 * ms, 999 * ms, 0}, nil},
		{"within what is uncertain", 400 * ms, offsets{1300 * ms}, nil},
		{"within what is uncertain of two", 400 * ms, offsets{1700 * ms, 0, 0}, nil},
		{"a slow machine", 30 * sec, offsets{30 * sec, -30 * sec}, nil},
		{"two", ms, offsets{5 * sec}, []string{"b is 5.0 s ahead" + differ}},
		{"two, by much", ms, offsets{-2 * time.Hour}, []string{"b is 2 h 0 min behind" + differ}},
		{"one of three", ms, offsets{0, 90 * sec}, []string{"c is 1 min 30 s ahead" + most}},
		{
			"one of three, beyond what is uncertain",
			300 * ms,
			offsets{0, 1700 * ms},
			[]string{"c is 1.7 s ahead" + most},
		},
		{"the one that answers", ms, offsets{5 * sec, 5 * sec}, []string{"a is 5.0 s behind" + most}},
		{"the one that answers of four", ms, offsets{5 * sec, 5 * sec, 5 * sec}, []string{"a is 5.0 s behind" + most}},
		{
			"two of five",
			ms,
			offsets{0, -12 * sec, 100 * 24 * time.Hour, 0},
			[]string{"c is 12 s behind" + most, "d is 100 days ahead" + most},
		},
		{
			"two and two",
			ms,
			offsets{0, 5 * sec, 5 * sec},
			[]string{"c is 5.0 s ahead" + differ, "d is 5.0 s ahead" + differ},
		},
		{
			"each another",
			ms,
			offsets{5 * sec, -5 * sec},
			[]string{"b is 5.0 s ahead" + differ, "c is 5.0 s behind" + differ},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := texts(clockStatus(tt.uncertainty, tt.offsets...), "clocks-differ")
			for i := range tt.want {
				tt.want[i] = "the clock of node " + tt.want[i]
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("got the alerts %q, want %q", got, tt.want)
			}
		})
	}

	// Node b does not report its time, which leaves two known clocks.
	s := clockStatus(ms, 5*sec, 5*sec)
	s.Nodes[1].ClockOffset = nil
	if got := texts(s, "clocks-differ"); len(got) != 1 || !strings.HasSuffix(got[0], differ) {
		t.Errorf("with two known clocks: got the alerts %q, want one that ends with %q", got, differ)
	}
}

// texts returns the texts of the alerts with the given code, or of all alerts if code is "".
func texts(s *api.Status, code string) []string {
	var all []string
	alerts, _ := judged(s)
	for i := range alerts {
		if code == "" || alerts[i].Code == code {
			all = append(all, alerts[i].Text)
		}
	}
	return all
}

// TestClockAndCertificates checks that a node whose clock is known to be wrong reports the clock,
// and not the certificates that it considers old.
func TestClockAndCertificates(t *testing.T) {
	const ahead = 80 * 24 * time.Hour
	for _, wrong := range []bool{false, true} {
		s := clockStatus(0, -ahead, -ahead)
		if !wrong {
			s = clockStatus(0, 0, 0)
		}
		for i := range s.Nodes {
			s.Nodes[i].Expires = s.Time.Add(7 * 24 * time.Hour)
		}

		got := strings.Join(texts(s, ""), "\n")
		blamesClock := strings.Contains(got, "node a is 80 days ahead")
		blamesCertificates := strings.Contains(got, "has not been renewed")
		if blamesClock != wrong || blamesCertificates == wrong {
			t.Errorf("got the alerts %q; want the clock reported: %v, the certificates: %v", got, wrong, !wrong)
		}
	}
}
