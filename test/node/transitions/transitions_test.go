package transitions

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// A transition is a change of the first node's replica of the volume v.
type transition struct {
	name  string
	nodes int
	// from is the disk on which v begins.
	from string
	// prepare may be nil.
	prepare func(*site)
	// begin asks for the change. It can be repeated, and may run in any goroutine.
	begin func(*site) error
	// awaitEnd waits until the change is complete, and checks the data.
	awaitEnd func(*site)
}

var transitions = []transition{
	{
		name: "create", nodes: 1, from: bigDisk,
		prepare: (*site).deleteVolume,
		begin: func(s *site) error {
			return s.unlessState(hasVolume, cluster.Command{AddVolume: &cluster.AddVolume{Spec: s.specOn(bigDisk)}})
		},
		awaitEnd: func(s *site) {
			s.MustWrite(s.Mount("3", "/data"), "f", s.content)
			s.awaitOnly(bigDisk)
		},
	},
	{
		name: "delete", nodes: 1, from: bigDisk,
		begin: (*site).requestDeletion,
		awaitEnd: func(s *site) {
			s.awaitOnly("nowhere")
			nodetest.AwaitFiles(s.t, 0, s.dir("*"), datadir.Kept, "*")
		},
	},
	move("move and lose the fast part", bigDisk, smallDisk),
	move("move and gain a fast part", smallDisk, bigDisk),
	{
		name: "restore", nodes: 1, from: smallDisk,
		prepare: func(s *site) {
			s.backup, _ = s.BackUpCopy(s.node, "v", api.CopyBackupRequest{})
			s.deleteVolume()
		},
		begin: func(s *site) error {
			state, err := s.node.API().State(s.Context())
			if err != nil || hasVolume(state) {
				return err
			}
			admin := client.Local(s.node.Dir)
			defer admin.Close()
			_, err = admin.TakeOver(s.Context(), "v", api.TakeOverRequest{Repository: s.backup})
			return err
		},
		awaitEnd: func(s *site) {
			s.expectContent()
			s.awaitOnly(smallDisk)
		},
	},
	{
		name: "rebuild", nodes: 3, from: bigDisk,
		begin: func(s *site) error {
			rebuilt := func(state *cluster.State) bool { return state.Volume("v").Changes > 0 }
			rebuild := &cluster.RebuildCopy{Volume: "v", Node: s.node.Name, Why: "it is wrong"}
			return s.unlessState(rebuilt, cluster.Command{RebuildCopy: rebuild})
		},
		awaitEnd: func(s *site) {
			nodetest.AwaitFiles(s.t, 1, s.dir(bigDisk), datadir.Kept, "v-*")
			s.awaitOnly(bigDisk)
			s.AwaitInSync(3)
			s.ExpectEqualReplicas()
			s.expectContent()
		},
	},
	{
		name: "recover", nodes: 3, from: bigDisk,
		prepare: func(s *site) {
			s.AwaitInSync(3)
			s.PowerOff(s.Nodes[1:]...)
			s.Nodes = s.Nodes[:1]
			time.Sleep(5 * time.Second)
		},
		begin: func(s *site) error {
			_, err := s.node.API().Recover(s.Context(), api.RecoverRequest{Do: true, Force: true})
			return err
		},
		awaitEnd: func(s *site) {
			s.expectContent()
			s.awaitOnly(bigDisk)
		},
	},
	{
		name: "replace the disk", nodes: 3, from: smallDisk,
		prepare: func(s *site) {
			s.AwaitInSync(3)
			dead := s.node.Drives.At(s.dir(smallDisk))
			s.Must(dead.Fail())
			s.AwaitStatus(s.node, func(status *api.Status) bool {
				return status.Volume("v").Serving && status.Volume("v").Leader != s.node.Name
			})
			s.Must(dead.Unmount())
			s.node.NewDrive(s.dir(smallDisk))
		},
		begin: func(s *site) error {
			status, err := s.node.API().Status(s.Context(), true /* local */)
			if err != nil || !status.NodeNamed(s.node.Name).Disk(smallDisk).Failed {
				return err
			}
			request := api.DiskRequest{Action: api.DiskReplace, Name: smallDisk}
			_, err = api.OpChangeDisk.CallNamed(s.Context(), s.node.API().Conn, s.node.Name, request)
			return err
		},
		awaitEnd: func(s *site) {
			s.awaitOnly(smallDisk)
			s.AwaitInSync(3)
			s.ExpectEqualReplicas()
			s.expectContent()
		},
	},
}

// move returns the move of a volume's only replica.
func move(name, from, to string) transition {
	return transition{
		name: name, nodes: 1, from: from,
		begin: func(s *site) error {
			asked := func(state *cluster.State) bool { return state.Volume("v").Spec.Disk == to }
			return s.unlessState(asked, cluster.Command{SetVolume: &cluster.SetVolume{Spec: s.specOn(to)}})
		},
		awaitEnd: func(s *site) {
			s.awaitOnly(to)
			s.AwaitStatus(s.node, func(status *api.Status) bool {
				moving := func(disk api.DiskStatus) bool { return len(disk.Moves) > 0 }
				self := status.NodeNamed(s.node.Name)
				return status.Volume("v").Serving && !slices.ContainsFunc(self.Disks, moving)
			})
			s.expectContent()
			nodetest.AwaitFiles(s.t, 0, s.dir("*"), datadir.Kept, "*")

			pointers := 0
			if to == bigDisk {
				pointers = 1
			}
			nodetest.AwaitFiles(s.t, pointers, s.dir(to), datadir.Volumes, "v-*", "fast-part.json")
		},
	}
}

const (
	bigDisk   = "big" // has a fast part
	smallDisk = "small"
)

// A site is a cluster whose nodes have named disks. The volume v is on one of them, and the volume
// "bystander" in the first node's data directory.
type site struct {
	*nodetest.Cluster
	t       *testing.T
	node    *nodetest.Node
	content []byte
	backup  config.Repository
}

func newSite(t *testing.T, transition transition) *site {
	tuning := nodetest.SmallLogs
	tuning.IsMountPoint = func(string) bool { return true }
	c := nodetest.New(t, nodetest.Options{
		Roles:  slices.Repeat([]cluster.Role{cluster.RoleData}, transition.nodes),
		Tuning: tuning,
		Prepare: func(n *nodetest.Node) {
			n.Configure(fmt.Sprintf("disks: {big: %[1]s-big, small: %[1]s-small}\nfast: {big: %[1]s-ssd}", n.Dir))
			for _, suffix := range []string{"-big", "-small", "-ssd"} {
				n.NewDrive(n.Dir + suffix)
			}
		},
	})
	s := &site{Cluster: c, t: t, node: c.Nodes[0], content: seed.Bytes(t, 100<<10)}
	time.Sleep(time.Second) // until the nodes have reported their disks

	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: s.specOn(transition.from)}})
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: s.bystander()}})
	c.MustWrite(c.Mount("3", "/data"), "f", s.content)
	if transition.prepare != nil {
		transition.prepare(s)
	}
	return s
}

// dir returns the directory of one of the first node's disks.
func (s *site) dir(disk string) string { return s.node.Dir + "-" + disk }

func (s *site) specOn(disk string) config.VolumeSpec {
	spec := s.Spec()
	spec.Disk = disk
	return spec
}

func (s *site) bystander() config.VolumeSpec {
	spec := s.SpecAt("bystander", s.Network+".101:2049")
	spec.Copies = 1
	spec.Nodes = []string{s.node.Name}
	return spec
}

// expectSettingsFollowed takes an export from the bystander's clients, and checks that they lose
// it. A cluster without a leader can change nothing.
func (s *site) expectSettingsFollowed() {
	s.T.Helper()
	status, err := s.node.API().Status(s.Context(), true /* local */)
	s.Must(err)
	if status.ClusterLeader == "" || !status.Volume("bystander").Serving {
		if len(status.Nodes) == 1 && status.Volume("bystander").ID == 2 {
			s.T.Errorf("the other volume is not served: %+v", status.Volume("bystander"))
		}
		return
	}

	state, err := s.node.API().State(s.Context())
	s.Must(err)
	spec := state.Volume("bystander").Spec.Clone()
	spec.Exports[0].Path = "/other"
	s.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})

	for path, want := range map[string]bool{"/data": false, "/other": true} {
		_, err := s.TryMount(s.Context(), nfsclient.Config{Address: spec.Listen, Export: path, Version: "3"})
		if got := err == nil; got != want {
			s.T.Errorf("mounting %s of the other volume: got %v, want success: %t", path, err, want)
		}
	}
}

func hasVolume(state *cluster.State) bool { return state.Volume("v") != nil }

// unlessState executes a command, unless done says that it has taken effect.
func (s *site) unlessState(done func(*cluster.State) bool, cmd cluster.Command) error {
	state, err := s.node.API().State(api.RequireCurrent(s.Context()))
	if err != nil || done(state) {
		return err
	}
	_, err = s.node.API().Do(s.Context(), cmd)
	return err
}

func (s *site) requestDeletion() error {
	gone := func(state *cluster.State) bool { return !hasVolume(state) }
	return s.unlessState(gone, cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
}

func (s *site) deleteVolume() {
	s.Must(s.requestDeletion())
	s.awaitOnly("nowhere")
}

func (s *site) expectContent() {
	s.T.Helper()
	s.MustRead(s.Mount("3", "/data"), "f", s.content)
}

// awaitOnly waits until the first node has a directory of v on the named disk and on no other, and
// nothing in its trash.
func (s *site) awaitOnly(disk string) {
	s.T.Helper()
	for _, name := range []string{bigDisk, smallDisk} {
		count := 0
		if name == disk {
			count = 1
		}
		nodetest.AwaitFiles(s.t, count, s.dir(name), datadir.Volumes, "*")
	}
	nodetest.AwaitFiles(s.t, 0, s.dir("*"), datadir.Trash, "*")
}
