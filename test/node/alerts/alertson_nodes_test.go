package alerts

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/vfs"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// The tests in the files alertson_*_test.go cause faults, and expect their alerts. Faults that need
// a kernel are in test/lab. See package alerttest.

func TestAlertsOnGrowingCluster(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		options := nodetest.Options{Roles: nodetest.OneDataNode, Extra: "    rebuild_rate: 1MiB\n"}
		c := nodetest.NewWithVolume(t, options)
		first := c.Nodes[0]
		c.ExpectAlert(first, "single-copy", "holdfast node add")

		// At that rate, this file makes a new copy take several seconds.
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 6<<20))
		c.Join(c.NewNode("b"), cluster.RoleData, "")
		c.ExpectAlert(first, "replica-coming")
		c.AwaitInSync(2)
		c.ExpectAlert(first, "no-witness", "holdfast node add")
		c.ExpectAlert(first, "two-voters", "holdfast node add")

		third := c.NewNode("c")
		c.Admit(third, cluster.RoleData, "")
		c.Isolate(third)
		c.Start(third)
		c.ExpectAlert(third, "not-contacted")
	})
}

func TestAlertsOnSlowScrub(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const rates = "    scrub_rate: 1MiB\n    rebuild_rate: 1MiB\n"
		options := nodetest.Options{Roles: nodetest.OneDataNode, Tuning: nodetest.SmallLogs, Extra: rates}
		options.Tuning.ScrubInterval = 5 * time.Second
		c := nodetest.NewWithVolume(t, options)
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 14<<20))

		c.ExpectAlert(c.Nodes[0], "scrub-slow", "scrub_rate to 4MiB")
		c.AwaitVolume("the end of the scrub", func(v *api.VolumeStatus) bool { return v.Scrubs[0].Remaining > 0 })

		var checking sync.WaitGroup
		defer checking.Wait()
		checking.Go(func() { _, _ = c.Nodes[0].API().Check(c.Context(), "v") })
		c.AwaitVolume("the end of the check", func(v *api.VolumeStatus) bool { return v.CheckRemaining > 0 })
	})
}

func TestAlertsOnAdministration(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		leader := c.Leader()
		follower := c.Other(leader)

		c.RebuildCopy(follower)
		c.ExpectAlert(leader, "copies-kept")

		c.ChangeVolume(func(v *config.VolumeSpec) { v.Copies = 5 })
		c.ExpectAlert(leader, "few-copies")

		standby := cluster.SetNode{Name: follower.Name, Standby: new(true)}
		c.MustDo(cluster.Command{SetNode: &standby})
		c.ExpectAlert(leader, "standby", "holdfast unstandby "+follower.Name)

		c.SetMaintenance(true)
		c.ExpectAlert(leader, "maintenance", "holdfast node maintenance off")
	})
}

func TestAlertsOnLostNodes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		survivor := c.Nodes[0]
		second := c.Nodes[1]
		third := c.Nodes[2]

		c.MustStop(second)
		c.ExpectAlert(survivor, "node-silent")

		c.MustStop(third)
		c.ExpectAlert(survivor, "node-alone")

		c.MustRecover(survivor, api.RecoverRequest{Do: true})
		c.Leader()
		c.Start(second)
		c.ExpectAlert(second, "certificate-refused")
		c.ExpectAlert(survivor, "node-returned")
	})
}

func TestAlertsOnRemovedNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		removed := c.Nodes[2]
		c.AwaitStatus(removed, func(s *api.Status) bool { return len(s.Nodes) == 3 })

		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: removed.Name}})
		c.ExpectAlert(removed, "node-removed")
	})
}

func TestAlertsOnExposedKeys(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var exported atomic.Bool
		tuning := nodetest.SmallLogs
		tuning.Exposing = func() []string {
			if exported.Load() {
				return []string{"/srv"}
			}
			return nil
		}
		c := nodetest.New(t, nodetest.Options{Tuning: tuning})

		exported.Store(true)
		c.ExpectAlert(c.Nodes[0], "keys-exposed", "holdfast cert rotate")

		exported.Store(false)
		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool { return len(s.Alerts) == 0 })
	})
}

func TestAlertsOnWrongClock(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		wrong := c.Nodes[2]
		c.AwaitStatus(wrong, func(s *api.Status) bool { return len(s.Nodes) == 3 })

		wrong.Machine.SetSkew(30 * time.Second)
		c.ExpectAlert(c.Nodes[0], "clocks-differ")

		// Only new connections check certificates.
		c.MustStop(wrong)
		wrong.Machine.SetSkew(identity.NodeValidity + 24*time.Hour)
		c.Start(wrong)
		c.ExpectAlert(wrong, "clock-wrong", "timedatectl")
	})
}

// TestAlertsOnExpiredCertificate keeps a witness off for longer than its certificate lasts. A data
// node would sign a new one for itself.
func TestAlertsOnExpiredCertificate(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const week = 7 * 24 * time.Hour
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		data, witness := c.Nodes[0], c.Nodes[2]
		setClocks := func(ahead time.Duration) {
			for _, n := range c.Nodes {
				n.Machine.SetSkew(ahead)
			}
		}

		c.MustStop(witness)
		setClocks(identity.NodeValidity - week)
		for _, n := range c.Nodes[:2] {
			c.AwaitLogged(n, "this node has a new certificate")
		}
		c.ExpectAlert(data, "certificate-expiring")

		setClocks(identity.NodeValidity + week)
		c.Start(witness)
		c.ExpectAlert(witness, "own-certificate-expired")
		c.ExpectAlert(data, "certificate-expired")
	})
}

func TestAlertsOnChangedAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		moved := c.Nodes[0]
		c.MustStop(moved)

		moved.Machine = c.NewMachine(50)
		moved.Peer = c.Network + ".50:7420"
		moved.Configure()
		c.Start(moved)
		c.ExpectAlert(moved, "foreign-address")
	})
}

// TestAlertsOnExhaustion makes one storage operation wait for a descriptor. Lowering the real limit
// would also stop the test itself.
func TestAlertsOnExhaustion(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.OneDataNode})
		open := func() (vfs.File, error) {
			if err := t.Context().Err(); err != nil {
				return nil, err
			}
			return nil, syscall.EMFILE
		}

		go func() { _, _ = vfs.Await(open) }()
		c.ExpectAlert(c.Nodes[0], "exhausted")
	})
}

func TestAlertsOnUnreachableWebhook(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.OneDataNode})
		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool { return s.Quorum.Serving })
		c.NewInbox()
		closedPort := "http://" + c.Network + ".200:81"
		c.Must(os.WriteFile(filepath.Join(c.Dir, "notify", "url"), []byte(closedPort), 0o600))

		c.AddVolume() // its missing copies are worth a notification
		c.ExpectAlert(c.Nodes[0], "notify-failed")
	})
}

func TestAlertsOnCutFollowers(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		leader := c.Nodes[0]
		c.Transfer(leader)

		c.Nodes[1].Machine.SetLink(platformtest.Cut, c.Nodes[2].Machine)
		c.ExpectAlert(leader, "no-link")
		c.ExpectAlert(leader, "volume-weak")
	})
}

// TestAlertsOnCutDataNodes asks the witness, which reaches both data nodes. If one of them were
// silent, that alert would cover the others.
func TestAlertsOnCutDataNodes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		witness := c.Nodes[2]

		c.Nodes[0].Machine.SetLink(platformtest.Cut, c.Nodes[1].Machine)
		c.MustWrite(c.Mount("3", "/data"), "f", []byte("on one disk"))
		c.ExpectAlert(witness, "replica-silent")
		c.ExpectAlert(witness, "one-copy")
	})
}

// TestAlertsOnCutNode cuts a node off from the leader, and from the two nodes that it would ask to
// relay.
func TestAlertsOnCutNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		roles := slices.Repeat([]cluster.Role{cluster.RoleData}, 5)
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles, Extra: "    copies: 5\n"})
		c.Transfer(c.Nodes[0])

		// Otherwise the volume would move to the node that has more links.
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: "d", Standby: new(true)}})

		cut := c.Nodes[4]
		cut.Machine.SetLink(platformtest.Cut, c.Nodes[0].Machine, c.Nodes[1].Machine, c.Nodes[2].Machine)
		c.ExpectAlert(cut, "leader-unseen")
	})
}

func TestAlertsOnLaggingNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.Nodes[2].SystemDisk.Hang()
		c.SetMaintenance(true)

		c.ExpectAlert(c.Nodes[0], "node-behind")
		c.ExpectAlert(c.Nodes[2], "node-behind")
	})
}

func TestAlertsOnSmallMTU(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		leader := c.Leader()

		tunnel := platformtest.Link{Delay: platformtest.Normal.Delay, MTU: 1400}
		leader.Machine.SetLink(tunnel, c.Other(leader).Machine)
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 64<<10))
		c.ExpectAlert(leader, "large-packets-lost")
	})
}

func TestAlertsOnDeadSecondNetwork(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		for i, n := range c.Nodes[:2] {
			unreachable := fmt.Sprintf("10.9.0.%d", i+1)
			set := cluster.SetNode{Name: n.Name, SecondPeer: &unreachable}
			c.MustDo(cluster.Command{SetNode: &set})
		}
		c.ExpectAlert(c.Nodes[0], "one-link")
	})
}
