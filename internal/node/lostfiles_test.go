package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
)

// volumeDir returns the directory of the only volume on a node.
func volumeDir(t *testing.T, n *testNode) string {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(n.dir, datadir.Volumes, "v-*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("directories of the volume: %v, %v", dirs, err)
	}
	return dirs[0]
}

// takeFiles moves a stopped node's replica files away, simulating an unmounted disk. The returned
// function restores them.
func takeFiles(t *testing.T, n *testNode) (back func()) {
	t.Helper()
	dir, away := volumeDir(t, n), filepath.Join(n.dir, "away")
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
	c.t.Helper()
	if last := strings.LastIndex(nodes, ", "); last >= 0 {
		nodes = nodes[:last] + " and " + nodes[last+2:]
	}
	for _, n := range c.nodes {
		var text string
		await(c.t, testTimeout, func() bool {
			s, err := n.api().Status(c.context(), false)
			text = strings.Join(s.Warnings, "\n")
			if err == nil && len(s.Volumes) == 1 && s.Volumes[0].Leader != "" {
				c.t.Fatalf("node %s leads a volume most of whose copies are gone", s.Volumes[0].Leader)
			}
			return err == nil && strings.Contains(text, "the files of most copies are missing (on "+nodes+"), ")
		}, func() string { return fmt.Sprintf("status of node %s does not say it: %s", n.name, text) })
	}
}

// TestFilesGone starts nodes of which most have lost their replica files. No node may mistake this
// for a new volume. The status reports the problem, and the volume continues when the files are
// back.
func TestFilesGone(t *testing.T) {
	long(t)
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
		t.Run(tt.name, func(t *testing.T) {
			c := newCluster(t, clusterOptions{roles: tt.roles})
			c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.spec()}})
			c.inSync(tt.nodes)
			cl := c.mount("3", "/data")
			c.mustWrite(cl, "f", []byte("acknowledged"))
			c.inSync(tt.nodes)
			for _, n := range c.nodes {
				c.mustStop(n)
			}
			var gone []string
			var back []func()
			for _, n := range c.nodes[:tt.gone] {
				gone, back = append(gone, n.name), append(back, takeFiles(t, n))
			}
			for _, n := range c.nodes {
				c.start(n)
			}
			c.awaitFilesGone(strings.Join(gone, ", "))
			for i, n := range c.nodes[:tt.back] {
				c.mustStop(n)
				back[i]()
			}
			for _, n := range c.nodes[:tt.back] {
				c.start(n)
			}
			c.mustRead(cl, "f", []byte("acknowledged"))
			c.equal()
			s, err := c.leader().api().Status(c.context(), false)
			if err != nil || strings.Contains(strings.Join(s.Warnings, "\n"), "most copies are missing") {
				t.Errorf("status warns still: %q, %v", s.Warnings, err)
			}
		})
	}
}

// TestFilesOfFirstGone removes the files of a volume's initial member after other members have
// joined. That node must not consider itself the only member.
func TestFilesOfFirstGone(t *testing.T) {
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	first := c.nodes[0]
	cl := c.mount("3", "/data")
	c.mustWrite(cl, "f", []byte("acknowledged"))
	for _, name := range []string{"b", "c"} {
		c.join(c.newNode(name), cluster.RoleData, "")
	}
	c.options.roles = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}
	c.inSync(3)
	c.mustStop(first)
	takeFiles(t, first)
	c.start(first)
	warned := "the files of the copy on a were missing at startup."
	var text string
	await(t, testTimeout, func() bool {
		s, err := first.api().Status(c.context(), false)
		text = strings.Join(s.Warnings, "\n")
		return err == nil && strings.Contains(text, warned) && strings.Contains(text, "`holdfast check v --repair --wrong a`")
	}, func() string { return "status does not say it: " + text })
	for _, n := range c.nodes {
		_, v, err := c.view(n)
		if err != nil || v.Leader == first.name || v.Serving && n == first {
			t.Fatalf("at node %s: %+v, %v", n.name, v, err)
		}
	}
	c.remake(first)
	c.equal()
	c.mustRead(cl, "f", []byte("acknowledged"))
	s, err := first.api().Status(c.context(), false)
	if err != nil || strings.Contains(strings.Join(s.Warnings, "\n"), warned) {
		t.Errorf("status warns still: %q, %v", s.Warnings, err)
	}
}

// TestFilesOfLaterMembersGone removes the files of members that joined after the volume was
// created. They cannot rejoin without the files, and the status counts them too.
func TestFilesOfLaterMembersGone(t *testing.T) {
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	for _, name := range []string{"b", "c"} {
		c.join(c.newNode(name), cluster.RoleData, "")
	}
	c.inSync(3)
	for _, n := range c.nodes {
		c.mustStop(n)
	}
	for _, n := range c.nodes[1:] {
		takeFiles(t, n)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	c.awaitFilesGone("b, c")
}
