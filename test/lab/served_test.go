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
	always bool // the client waited for most of the fault's duration, and at its end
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
	table := []string{
		"| fault | where | longest wait | status meanwhile (exit code) | led by |", "| --- | --- | --- | --- | --- |",
	}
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
			lab := ForTest(t)
			nodes.options.DiskBytes = servedDisk
			nodes.options.TwoNetworks = true
			nodes.options.Tick = DefaultTick
			servers := formCluster(t, lab, nodes.options)
			writer, err := lab.StartWriter(t.Context(), servers.Export())
			if err != nil {
				t.Fatal(err)
			}

			for _, trouble := range nodes.troubles {
				t.Run(trouble.fault+", "+trouble.place, func(t *testing.T) {
					result := runFault(t, servers, writer, trouble)
					table = append(table, result.row(trouble))
				})
			}
		})
	}

	t.Log("\n" + strings.Join(table, "\n"))
}

// runFault injects a fault, holds it, heals it, and makes sure that the cluster is healthy for the
// next fault.
func runFault(t *testing.T, servers *Cluster, writer *Writer, trouble trouble) (result outcome) {
	t.Helper()
	scene := setScene(t, servers)
	asker := scene.asked.PollStatus(t.Context())
	start := time.Now()
	heal, err := trouble.begin(t.Context(), scene)
	if err != nil {
		asker.Stop()
		t.Fatal(err)
	}
	time.Sleep(max(trouble.lasts, faultDuration) - time.Since(start))

	// The fault stays until the status agrees with what the client sees. Only a hopeless fault may
	// end with a client that waits.
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	since := time.Now()
	for {
		verdict := scene.asked.verdict(ctx)
		served := writer.last().After(since)
		if ctx.Err() != nil {
			t.Errorf("client served: %v, status %q; want it served if any node can serve, and a status that agrees",
				served, scene.asked.verdict(t.Context()).Text)
			break
		}

		down := verdict.Code == exitDown
		rightlyUp := served && !down
		rightlyDown := !served && down && trouble.hopeless
		if rightlyUp || rightlyDown {
			break
		}
		time.Sleep(statusPollInterval)
	}

	end := time.Now()
	said := asker.Stop()
	result.ledBy = []string{scene.leader.Name, servers.serving(t.Context())}

	if err := heal(); err != nil {
		t.Fatal(err)
	}
	awaitWrites(t, writer, start)

	result.wait = writer.LongestWait(start, end)
	result.always = writer.Waited(end) > end.Sub(start)/2
	if trouble.hopeless {
		result.wait = writer.WaitedAfter(end)
	}
	result.classify(writer, said)
	return result
}

// setScene waits until the cluster is healthy and assigns the nodes' roles.
func setScene(t *testing.T, servers *Cluster) *scene {
	t.Helper()
	dataNodes := 0
	for _, node := range servers.Nodes {
		if node.Role == cluster.RoleData {
			dataNodes++
		}
	}

	leader := awaitHealthy(t, servers)
	s := &scene{Cluster: servers, net: servers.lab.Net, leader: leader, next: leader, asked: leader}
	switch {
	case dataNodes > 2:
		s.next = other(t, servers, leader)
		s.asked = other(t, servers, leader, s.next)
	case dataNodes == 2:
		s.next = other(t, servers, leader)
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
func (o *outcome) classify(writer *Writer, said []Verdict) {
	for _, verdict := range said {
		if len(o.said) == 0 || o.said[len(o.said)-1].Text != verdict.Text {
			o.said = append(o.said, verdict)
		}

		// The client was waiting before the query and was still waiting when the response arrived.
		queryTook := verdict.Answered.Sub(verdict.Asked)
		waitedBefore := writer.Waited(verdict.Answered) - queryTook
		if verdict.Code == 0 && waitedBefore > verdictLimit {
			o.wrong = append(o.wrong, verdict)
		}

		servedSince := verdict.Asked.Add(-servedLimit)
		// A full volume is DOWN although overwrites go on.
		saysWaiting := verdict.Code == exitDown && !strings.Contains(verdict.Text, "cannot write")
		if saysWaiting && writer.LongestWait(servedSince, verdict.Answered) < servedLimit {
			o.alarms = append(o.alarms, verdict)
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
	for _, verdict := range o.said {
		said = append(said, fmt.Sprintf("%s (%d)", verdict.Word(), verdict.Code))
	}
	said = slices.Compact(said)
	if len(o.wrong) > 0 {
		said = append(said, "**OK while clients waited**")
	}
	if len(o.alarms) > 0 {
		said = append(said, "**DOWN while clients were served**")
	}

	statuses := strings.Join(said, ", ")
	leaders := strings.Join(slices.Compact(o.ledBy), ", then ")
	return fmt.Sprintf("| %s | %s | %s | %s | %s |", trouble.fault, trouble.place, wait, statuses, leaders)
}
