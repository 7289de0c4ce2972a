package damage

import (
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// awaitFilesGone waits until every node's status reports that most replicas are missing, and on
// which nodes. It checks that no node leads in the meantime.
func awaitFilesGone(c *nodetest.Cluster, nodes string) {
	c.T.Helper()
	if last := strings.LastIndex(nodes, ", "); last >= 0 {
		nodes = nodes[:last] + " and " + nodes[last+2:]
	}

	for _, n := range c.Nodes {
		var text string
		nodetest.Await(c.T, func() bool {
			status, err := n.API().Status(c.Context(), false)
			text = strings.Join(status.Warnings(), "\n")
			if err == nil && len(status.Volumes) == 1 && status.Volumes[0].Leader != "" {
				c.T.Fatalf("node %s leads although most copies are gone, want no leader", status.Volumes[0].Leader)
			}
			return err == nil && strings.Contains(text, "the files of most copies are missing (on "+nodes+"), ")
		}, func() string { return fmt.Sprintf("node %s warns %q, want missing files on %s", n.Name, text, nodes) })
	}
}

// TestFilesGone starts nodes of which most have lost their replica files. No node may mistake this
// for a new volume. The status reports the problem, and the volume continues when the files are
// back.
func TestFilesGone(t *testing.T) {
	for _, tt := range []struct {
		name  string
		nodes int
		gone  int
		back  int // number of nodes that get their files back; the rest do not
		roles []cluster.Role
	}{
		{"all of one", 1, 1, 1, []cluster.Role{cluster.RoleData}},
		{"all of three", 3, 3, 3, nil},
		{"all of three, two are found", 3, 3, 2, nil},
		{"two of three, one is found", 3, 2, 1, nil},
		{"both of two, with a witness", 3, 2, 2, nodetest.TwoAndWitness},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			c := nodetest.New(t, nodetest.Options{Roles: tt.roles})
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
			c.AwaitInSync(tt.nodes)
			client := c.Mount("3", "/data")
			c.MustWrite(client, "f", []byte("acknowledged"))
			c.AwaitInSync(tt.nodes)

			c.MustStop(c.Nodes...)
			var gone []string
			var restore []func()
			for _, n := range c.Nodes[:tt.gone] {
				gone = append(gone, n.Name)
				restore = append(restore, nodetest.TakeFiles(t, n))
			}
			c.Start(c.Nodes...)
			awaitFilesGone(c, strings.Join(gone, ", "))

			for i, n := range c.Nodes[:tt.back] {
				c.MustStop(n)
				restore[i]()
			}
			c.Start(c.Nodes[:tt.back]...)
			c.MustRead(client, "f", []byte("acknowledged"))
			c.ExpectEqualReplicas()

			status, err := c.Leader().API().Status(c.Context(), false)
			if err != nil || strings.Contains(strings.Join(status.Warnings(), "\n"), "most copies are missing") {
				t.Errorf("the status warns %q, %v, want nothing about missing copies", status.Warnings(), err)
			}
		})
	}
}

// TestFilesOfFirstGone removes the files of a volume's initial member after other members have
// joined. That node must not consider itself the only member.
func TestFilesOfFirstGone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		first := c.Nodes[0]
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", []byte("acknowledged"))

		for _, name := range []string{"b", "c"} {
			c.Join(c.NewNode(name), cluster.RoleData, "")
		}
		c.Options.Roles = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}
		c.AwaitInSync(3)

		c.MustStop(first)
		nodetest.TakeFiles(t, first)
		c.Start(first)

		warned := "the files of the copy on a were missing at startup."
		remedy := "`holdfast volume check v --repair --wrong a`"
		var text string
		nodetest.Await(t, func() bool {
			status, err := first.API().Status(c.Context(), false)
			text = strings.Join(status.Warnings(), "\n")
			return err == nil && strings.Contains(text, warned) && strings.Contains(text, remedy)
		}, func() string { return fmt.Sprintf("the status warns %q, want %q and %s", text, warned, remedy) })

		for _, n := range c.Nodes {
			_, v, err := c.View(n)
			firstServes := n == first && v.Serving
			if err != nil || v.Leader == first.Name || firstServes {
				t.Fatalf("node %s says %+v, %v, want node a neither leading nor serving", n.Name, v, err)
			}
		}

		c.RebuildCopy(first)
		c.ExpectEqualReplicas()
		c.MustRead(client, "f", []byte("acknowledged"))
		status, err := first.API().Status(c.Context(), false)
		if err != nil || strings.Contains(strings.Join(status.Warnings(), "\n"), warned) {
			t.Errorf("the status warns %q, %v, want nothing about missing files", status.Warnings(), err)
		}
	})
}

// TestFilesOfLaterMembersGone removes the files of members that joined after the volume was
// created. They cannot rejoin without the files, and the status counts them too.
func TestFilesOfLaterMembersGone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		for _, name := range []string{"b", "c"} {
			c.Join(c.NewNode(name), cluster.RoleData, "")
		}
		c.AwaitInSync(3)

		c.MustStop(c.Nodes...)
		for _, n := range c.Nodes[1:] {
			nodetest.TakeFiles(t, n)
		}
		c.Start(c.Nodes...)
		awaitFilesGone(c, "b, c")
	})
}
