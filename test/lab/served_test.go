//go:build faults

package lab

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
)

const (
	// verdictLimit is how long a client may wait before the table marks a status of OK.
	verdictLimit = 2 * time.Second
	// servedLimit is how long a client may be served before the table marks a status of DOWN.
	servedLimit = time.Second
	// faultDuration is the default duration of a fault.
	faultDuration = 7 * time.Second
	servedDisk    = 1 << 30
	// exitDown is the exit code of holdfast status when clients are waiting.
	exitDown = 4
)

// scene is the setup into which a fault is injected.
type scene struct {
	*Cluster
	net *Network
	// leader is the leader when the fault starts, and next and asked are the other nodes. asked is
	// queried for the status, and the fault spares it if possible. With two data nodes, next and
	// asked are the same node. With one node, all three are.
	leader, next, asked *Node
}

// trouble is a fault scenario and a row of the table.
type trouble struct {
	fault, place string
	// begin injects the fault and returns a function that undoes it.
	begin func(ctx context.Context, s *scene) (heal func() error, err error)
	// hopeless is set if no node can serve, so that clients wait for as long as the fault lasts.
	hopeless bool
	lasts    time.Duration
}

// outcome is the result of a fault scenario.
type outcome struct {
	wait   time.Duration
	always bool // for most of the fault's duration, and at its end
	ledBy  []string
	said   []Verdict // verdicts, without consecutive duplicates
	wrong  []Verdict // verdicts that all was well while the client waited
	alarms []Verdict // verdicts that clients were waiting while the client was served
}

// TestClientsAreServed prints how long clients wait during partial failures. A client writes
// during a fault while another process polls the status. While the fault lasts, the client must be
// served if any node is able to, and the status must come to say whether it is.
func TestClientsAreServed(t *testing.T) {
	t.Parallel()
	table := []string{"| fault | where | longest wait | status meanwhile (exit code) | led by |", "| --- | --- | --- | --- | --- |"}
	for _, nodes := range []struct {
		name     string
		options  ClusterOptions
		troubles []trouble
	}{
		{"three", ClusterOptions{Roles: DataNodes(3)}, threeNodesTroubles},
		{"two and a witness", ClusterOptions{Roles: TwoPlusWitness()}, twoNodesTroubles},
		{"one", ClusterOptions{Roles: DataNodes(1), Copies: 1}, oneNodeTroubles},
	} {
		t.Run(nodes.name, func(t *testing.T) {
			l := ForTest(t)
			nodes.options.DiskBytes = servedDisk
			nodes.options.TwoNetworks = true
			nodes.options.Tick = DefaultTick
			c := formCluster(t, l, nodes.options)
			w, err := l.StartWriter(t.Context(), c.Export())
			if err != nil {
				t.Fatal(err)
			}
			for _, trouble := range nodes.troubles {
				t.Run(trouble.fault+", "+trouble.place, func(t *testing.T) {
					o := runFault(t, c, w, trouble)
					table = append(table, o.row(trouble))
				})
			}
		})
	}
	t.Log("\n" + strings.Join(table, "\n"))
}

// runFault injects a fault, holds it, heals it, and makes sure that the cluster is healthy for the
// next fault.
func runFault(t *testing.T, c *Cluster, w *Writer, trouble trouble) (o outcome) {
	t.Helper()
	s := setScene(t, c)
	asker := s.asked.PollStatus(t.Context())
	start := time.Now()
	heal, err := trouble.begin(t.Context(), s)
	if err != nil {
		asker.Stop()
		t.Fatal(err)
	}
	time.Sleep(max(trouble.lasts, faultDuration) - time.Since(start))
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for since := time.Now(); ; time.Sleep(statusPollInterval) {
		v := s.asked.verdict(ctx)
		served := w.last().After(since)
		if ctx.Err() != nil {
			t.Errorf("the client is served: %v; status: %s", served, s.asked.verdict(t.Context()).Text)
			break
		}
		if down := v.Code == exitDown; (served && !down) || (!served && down && trouble.hopeless) {
			break
		}
	}
	end := time.Now()
	said := asker.Stop()
	o.ledBy = []string{s.leader.Name, c.serving(t.Context())}
	if err := heal(); err != nil {
		t.Fatal(err)
	}
	awaitWrites(t, w, start)
	o.wait = w.LongestWait(start, end)
	o.always = w.Waited(end) > end.Sub(start)/2
	if trouble.hopeless {
		o.wait = w.WaitedAfter(end)
	}
	o.classify(w, said)
	return o
}

// setScene waits until the cluster is healthy and assigns the nodes' roles.
func setScene(t *testing.T, c *Cluster) *scene {
	t.Helper()
	s := &scene{Cluster: c, net: c.lab.Net, leader: awaitHealthy(t, c)}
	s.next = s.leader
	s.asked = s.leader
	switch data := len(slices.DeleteFunc(slices.Clone(c.Nodes), func(n *Node) bool { return n.Role != cluster.RoleData })); {
	case data > 2:
		s.next = other(t, c, s.leader)
		s.asked = other(t, c, s.leader, s.next)
	case data == 2:
		s.next = other(t, c, s.leader)
		s.asked = s.next
	}
	return s
}

// serving names the nodes that report that they are serving.
func (c *Cluster) serving(ctx context.Context) string {
	var names []string
	all, errs := c.volumes(ctx)
	for i, n := range c.Nodes {
		if errs[i] == nil && all[i].Serving {
			names = append(names, n.Name)
		}
	}
	return strings.Join(names, " and ")
}

// classify sorts the verdicts into the outcome.
func (o *outcome) classify(w *Writer, said []Verdict) {
	for _, v := range said {
		if len(o.said) == 0 || o.said[len(o.said)-1].Text != v.Text {
			o.said = append(o.said, v)
		}
		// The client was waiting before the query and was still waiting when the response arrived.
		if waited := w.Waited(v.Answered); v.Code == 0 && waited-v.Answered.Sub(v.Asked) > verdictLimit {
			o.wrong = append(o.wrong, v)
		}
		if v.Code == exitDown && w.LongestWait(v.Asked.Add(-servedLimit), v.Answered) < servedLimit {
			o.alarms = append(o.alarms, v)
		}
	}
}

// row formats the outcome as a table row.
func (o *outcome) row(trouble trouble) string {
	wait := round(o.wait).String()
	switch {
	case trouble.hopeless && o.always:
		wait = "while it lasts, and " + wait
	case o.always:
		wait = "while it lasts: " + wait
	}
	var said []string
	for _, v := range o.said {
		if word := fmt.Sprintf("%s (%d)", v.Word(), v.Code); len(said) == 0 || said[len(said)-1] != word {
			said = append(said, word)
		}
	}
	if len(o.wrong) > 0 {
		said = append(said, "**OK while clients waited**")
	}
	if len(o.alarms) > 0 {
		said = append(said, "**DOWN while clients were served**")
	}
	return fmt.Sprintf("| %s | %s | %s | %s | %s |", trouble.fault, trouble.place, wait, strings.Join(said, ", "), strings.Join(slices.Compact(o.ledBy), ", then "))
}
