package nodetest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/test/alerttest"
)

// ExpectAlert waits until a node reports an alert with the given code, whose remedy contains all
// the commands. See package alerttest.
func (c *Cluster) ExpectAlert(member *Node, code string, commands ...string) {
	c.T.Helper()
	alerttest.ExpectAlert(c.T, alerttest.OfNode(c.Context(), member.API()), code, commands...)
}

// AwaitStatus polls a node until its status satisfies ok.
func (c *Cluster) AwaitStatus(n *Node, ok func(s *api.Status) bool) api.Status {
	c.T.Helper()
	var status api.Status
	var err error
	Await(c.T, func() bool {
		status, err = n.API().Status(c.Context(), false)
		return err == nil && ok(&status)
	}, func() string {
		return fmt.Sprintf("node %s says %v:\n%s", n.Name, status.Verdict, strings.Join(status.Warnings(), "\n"))
	})
	return status
}

// AwaitFailover waits until a node has a matching failover report, and returns the newest.
func (c *Cluster) AwaitFailover(n *Node, matches func(f api.Failover) bool) api.Failover {
	c.T.Helper()
	var all []api.Failover
	Await(c.T, func() bool {
		all, _ = n.API().Failovers(c.Context(), api.FailoverOptions{Name: "v"})
		return slices.ContainsFunc(all, matches)
	}, func() string { return fmt.Sprintf("none of the failover reports matches: %+v", all) })
	return all[slices.IndexFunc(all, matches)]
}

// AwaitVolume waits until the volume's status in the whole cluster satisfies ok.
func (c *Cluster) AwaitVolume(what string, ok func(v *api.VolumeStatus) bool) (volume api.VolumeStatus) {
	c.T.Helper()
	Await(c.T, func() bool {
		status, err := c.Leader().API().Status(c.Context(), false)
		if err != nil || len(status.Volumes) == 0 {
			return false
		}
		volume = status.Volumes[0]
		return ok(&volume)
	}, func() string {
		return fmt.Sprintf("want %s, got replicas %+v, scrubs %+v, lost %+v",
			what, volume.Replicas, volume.Scrubs, volume.LostFiles)
	})
	return volume
}

// MetricValue scrapes one of a node's metrics. It returns -1 if the metric is missing.
func (c *Cluster) MetricValue(n *Node, name string) float64 {
	t := c.T
	t.Helper()
	req, err := http.NewRequestWithContext(c.Context(), http.MethodGet, "http://"+n.MetricsAddr()+"/metrics", nil)
	c.Must(err)
	transport := &http.Transport{DialContext: platform.Dial, DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}

	match := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` (\S+)$`).FindSubmatch(text)
	if match == nil {
		return -1
	}
	value, err := strconv.ParseFloat(string(match[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return value
}

// WantRefusal checks that err contains text. what names the request in the failure.
func WantRefusal(t testing.TB, what string, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want an error with %q", what, err, text)
	}
}

// NoRisk reports whether the verdict is OK, or asks only for attention. It suits AwaitStatus.
func NoRisk(s *api.Status) bool {
	return s.Verdict.Severity == api.SeverityOK || s.Verdict.Severity == api.SeverityAttention
}

// AwaitAllRespond waits until each node gets an answer from all others.
func (c *Cluster) AwaitAllRespond() {
	c.T.Helper()
	for _, member := range c.Nodes {
		c.AwaitStatus(member, func(s *api.Status) bool {
			silent := slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return !n.Responds() })
			return !silent && s.ClusterLeader != ""
		})
	}
}

// AwaitAlertAndVerdict waits for an alert with the given code and text, and checks that the verdict
// reflects it.
func (c *Cluster) AwaitAlertAndVerdict(code, text string) {
	c.T.Helper()
	var status api.Status
	Await(c.T, func() bool {
		status, _ = c.Nodes[0].API().Status(c.Context(), false)
		for _, alert := range status.Alerts {
			if alert.Code == code && strings.Contains(alert.Text+": "+alert.Detail, text) {
				return true
			}
		}
		return false
	}, func() string { return fmt.Sprintf("no alert %s says %q: %+v", code, text, status.Alerts) })

	if code != "not-in-effect" && strings.Contains(status.Verdict.Text, "served") {
		c.T.Errorf("the verdict with the alert %s is %q, want one without \"served\"", code, status.Verdict.Text)
	}
}

// AwaitEvent waits until the cluster has an event with the given text.
func (c *Cluster) AwaitEvent(text string) {
	c.T.Helper()
	Await(c.T, func() bool {
		limited, cancel := context.WithTimeout(c.Context(), Timeout)
		defer cancel()
		state, err := c.Leader().API().State(limited)
		if err != nil {
			return false
		}

		for _, e := range state.Events {
			if strings.Contains(e.Text, text) {
				return true
			}
		}
		return false
	}, func() string { return "no event says " + text })
}
