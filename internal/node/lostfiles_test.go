package node_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
)

// volumeDir returns the directory of the only volume on a node.
func volumeDir(t *testing.T, n *nodetest.Node) string {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("directories of the volume: %v, %v", dirs, err)
	}
	return dirs[0]
}

// takeFiles moves a stopped node's replica files away, simulating an unmounted disk. The returned
// function restores them.
func takeFiles(t *testing.T, n *nodetest.Node) (back func()) {
	t.Helper()
	dir := volumeDir(t, n)
	away := filepath.Join(n.Dir, "away")
	if err := os.Rename(dir, away); err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(away, dir); err != nil {
			t.Fatal(err)
		}
	}
}

// awaitFilesGone waits until every node's status reports that most replicas are missing, and on
// which nodes. It checks that no node leads in the meantime.
func (c *testCluster) awaitFilesGone(nodes string) {
	c.T.Helper()
	if last := strings.LastIndex(nodes, ", "); last >= 0 {
		nodes = nodes[:last] + " and " + nodes[last+2:]
	}
	for _, n := range c.Nodes {
		var text string
		nodetest.Await(c.T, func() bool {
			s, err := n.API().Status(c.Context(), false)
			text = strings.Join(s.Warnings(), "\n")
			if err == nil && len(s.Volumes) == 1 && s.Volumes[0].Leader != "" {
				c.T.Fatalf("node %s leads a volume most of whose copies are gone", s.Volumes[0].Leader)
			}
			return err == nil && strings.Contains(text, "the files of most copies are missing (on "+nodes+"), ")
		}, func() string { return fmt.Sprintf("status of node %s does not say it: %s", n.Name, text) })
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
		{"both of two, with a witness", 3, 2, 2, []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			c := newCluster(t, nodetest.Options{Roles: tt.roles})
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
			c.InSync(tt.nodes)
			cl := c.Mount("3", "/data")
			c.MustWrite(cl, "f", []byte("acknowledged"))
			c.InSync(tt.nodes)
			c.MustStop(c.Nodes...)
			var gone []string
			var back []func()
			for _, n := range c.Nodes[:tt.gone] {
				gone, back = append(gone, n.Name), append(back, takeFiles(t, n))
			}
			c.Start(c.Nodes...)
			c.awaitFilesGone(strings.Join(gone, ", "))
			for i, n := range c.Nodes[:tt.back] {
				c.MustStop(n)
				back[i]()
			}
			c.Start(c.Nodes[:tt.back]...)
			c.MustRead(cl, "f", []byte("acknowledged"))
			c.Equal()
			s, err := c.Leader().API().Status(c.Context(), false)
			if err != nil || strings.Contains(strings.Join(s.Warnings(), "\n"), "most copies are missing") {
				t.Errorf("status warns still: %q, %v", s.Warnings(), err)
			}
		})
	}
}

// TestFilesOfFirstGone removes the files of a volume's initial member after other members have
// joined. That node must not consider itself the only member.
func TestFilesOfFirstGone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		first := c.Nodes[0]
		cl := c.Mount("3", "/data")
		c.MustWrite(cl, "f", []byte("acknowledged"))
		for _, name := range []string{"b", "c"} {
			c.Join(c.NewNode(name), cluster.RoleData, "")
		}
		c.Options.Roles = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}
		c.InSync(3)
		c.MustStop(first)
		takeFiles(t, first)
		c.Start(first)
		warned := "the files of the copy on a were missing at startup."
		var text string
		nodetest.Await(t, func() bool {
			s, err := first.API().Status(c.Context(), false)
			text = strings.Join(s.Warnings(), "\n")
			return err == nil && strings.Contains(text, warned) && strings.Contains(text, "`holdfast volume check v --repair --wrong a`")
		}, func() string { return "status does not say it: " + text })
		for _, n := range c.Nodes {
			_, v, err := c.View(n)
			if err != nil || v.Leader == first.Name || (v.Serving && n == first) {
				t.Fatalf("at node %s: %+v, %v", n.Name, v, err)
			}
		}
		c.remake(first)
		c.Equal()
		c.MustRead(cl, "f", []byte("acknowledged"))
		s, err := first.API().Status(c.Context(), false)
		if err != nil || strings.Contains(strings.Join(s.Warnings(), "\n"), warned) {
			t.Errorf("status warns still: %q, %v", s.Warnings(), err)
		}
	})
}

// TestFilesOfLaterMembersGone removes the files of members that joined after the volume was
// created. They cannot rejoin without the files, and the status counts them too.
func TestFilesOfLaterMembersGone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		for _, name := range []string{"b", "c"} {
			c.Join(c.NewNode(name), cluster.RoleData, "")
		}
		c.InSync(3)
		c.MustStop(c.Nodes...)
		for _, n := range c.Nodes[1:] {
			takeFiles(t, n)
		}
		c.Start(c.Nodes...)
		c.awaitFilesGone("b, c")
	})
}
