//go:build faults

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"
)

// begin injects a fault, and returns a function that undoes it.
type begin func(ctx context.Context, s *scene) (heal func() error, err error)

// threeNodesTroubles lists the faults for three nodes that each hold a replica.
var threeNodesTroubles = []trouble{
	{fault: "the process dies", place: "leader", begin: lose(LossKill)},
	{fault: "the process hangs", place: "leader", begin: lose(LossStop)},
	{fault: "the process hangs for a second", place: "leader", begin: pause},

	{fault: "the disk hangs", place: "leader", begin: freeze(leader)},
	{fault: "the disk hangs, the process is told to stop", place: "leader", begin: endHung(syscall.SIGTERM)},
	{fault: "the disk hangs, the process is killed", place: "leader", begin: endHung(syscall.SIGKILL)},
	{fault: "the disk hangs", place: "follower", begin: freeze(next)},
	{fault: "the disk hangs", place: "all nodes", begin: freeze(leader, next, asked), hopeless: true},
	{fault: "each write to the disk takes 0.5 s", place: "leader", begin: crawl(leader)},
	{fault: "each write to the disk takes 0.5 s", place: "follower", begin: crawl(next)},

	{fault: "no carrier towards clients", place: "leader", begin: down(clientPorts(leader))},
	{fault: "no carrier towards clients", place: "leader and a follower", begin: down(clientPorts(leader, next))},
	{
		fault:    "no carrier towards clients",
		place:    "all nodes",
		begin:    down(clientPorts(leader, next, asked)),
		hopeless: true,
	},
	{fault: "no carrier towards clients and nodes", place: "leader", begin: lose(LossLink)},
	{fault: "cut off from clients, silently", place: "leader", begin: cut(clientPorts(leader))},
	{fault: "cut off from clients and nodes, silently", place: "leader", begin: cut(allPorts(leader))},
	{
		fault: "nothing gets to clients",
		place: "leader",
		begin: drop(func(s *scene) []Drop { return []Drop{{From: s.leader.Name}} }),
	},
	{
		fault: "nothing arrives from clients",
		place: "leader",
		begin: drop(func(s *scene) []Drop { return []Drop{{To: s.leader.Name}} }),
	},
	{
		fault: "20 % loss towards clients",
		place: "leader",
		lasts: 2 * faultDuration,
		begin: drop(func(s *scene) []Drop { return both(s.leader.Name, "", Drop{Percent: 20}) }),
	},
	{
		fault: "large packets are lost towards clients",
		place: "leader",
		begin: afterPings(drop(func(s *scene) []Drop { return both(s.leader.Name, "", Drop{Above: 1400}) })),
	},
	{fault: "a wrong route to the client", place: "leader", begin: misroute},
	{
		fault: "a firewall lets nodes in, but not clients",
		place: "leader",
		begin: firewallFor("ip saddr "+writerAddr, leader),
	},
	{
		fault: "a firewall closes port 2049, and a follower is dead",
		place: "leader",
		begin: withoutNext(firewall(leader)),
	},

	{
		fault: "the cables towards clients are plugged in again",
		place: "followers",
		begin: replug(clientPorts(next, asked)),
	},
	{fault: "a firewall closes port 2049", place: "leader", begin: firewall(leader)},
	{
		fault:    "a firewall closes port 2049",
		place:    "all nodes",
		lasts:    8 * time.Second,
		begin:    firewall(leader, next, asked),
		hopeless: true,
	},
	{fault: "another machine gets the volume's address", place: "clients' network", begin: rival},

	{fault: "no carrier between the nodes", place: "leader", begin: down(peerPorts(leader))},
	{
		fault: "no link between two of three",
		place: "leader and a follower",
		begin: drop(func(s *scene) []Drop { return both(s.leader.PeerPort, s.next.PeerPort, Drop{}) }),
	},
	{
		fault: "no link between two of three",
		place: "followers",
		begin: drop(func(s *scene) []Drop { return both(s.next.PeerPort, s.asked.PeerPort, Drop{}) }),
	},
	{
		fault: "nothing gets to other nodes",
		place: "leader",
		begin: drop(func(s *scene) []Drop { return []Drop{{From: s.leader.PeerPort}} }),
	},
	{
		fault: "nothing arrives from other nodes",
		place: "leader",
		begin: drop(func(s *scene) []Drop { return []Drop{{To: s.leader.PeerPort}} }),
	},
	{
		fault: "large packets are lost between nodes",
		place: "leader",
		begin: drop(func(s *scene) []Drop { return both(s.leader.PeerPort, "", Drop{Above: 1400}) }),
	},
	{
		fault: "large packets are lost between nodes",
		place: "all nodes",
		begin: drop(func(s *scene) []Drop { return both(s.leader.PeerPort, "", Drop{Above: 1400}, s.next.PeerPort) }),
	},
	{
		fault: "20 % loss between nodes",
		place: "leader",
		begin: drop(func(s *scene) []Drop { return both(s.leader.PeerPort, "", Drop{Percent: 20}) }),
	},
	{
		fault: "20 % loss between nodes",
		place: "all nodes",
		begin: drop(func(s *scene) []Drop { return both(s.leader.PeerPort, "", Drop{Percent: 20}, s.next.PeerPort) }),
	},

	{fault: "port 2049 is taken, the leader dies", place: "follower", begin: takePort(lose(LossKill))},
	{fault: "port 2049 is taken, the volume is moved there", place: "follower", begin: takePort(moveToNext)},
	{fault: "all addresses are flushed", place: "leader", begin: flush},
	{fault: "the network service restarts", place: "leader", begin: restartNetwork},
}

// twoNodesTroubles lists the faults for two data nodes and a witness, where no further node can
// check what clients see.
var twoNodesTroubles = []trouble{
	{
		fault: "large packets are lost towards clients",
		place: "follower of two",
		begin: drop(func(s *scene) []Drop { return both(s.next.Name, "", Drop{Above: 1400}) }),
	},
	{
		fault: "large packets are lost towards clients",
		place: "leader of two",
		begin: afterPings(drop(func(s *scene) []Drop { return both(s.leader.Name, "", Drop{Above: 1400}) })),
	},
	{fault: "the cable towards clients is plugged in again", place: "follower", begin: replug(clientPorts(next))},
	{
		fault:    "a firewall closes port 2049",
		place:    "both nodes",
		lasts:    8 * time.Second,
		begin:    firewall(leader, next),
		hopeless: true,
	},
}

// oneNodeTroubles lists the faults for a single node.
var oneNodeTroubles = []trouble{
	{fault: "the process hangs for a second", place: "the only node", begin: pause},
	{fault: "all addresses are flushed", place: "the only node", begin: flush},
	{fault: "the network service restarts", place: "the only node", begin: restartNetwork},
	{fault: "the disk hangs", place: "the only node", begin: freeze(leader), hopeless: true},
	{fault: "no carrier towards clients", place: "the only node", begin: down(clientPorts(leader)), hopeless: true},
}

// role picks a node of a scene.
type role func(s *scene) *Node

func leader(s *scene) *Node { return s.leader }
func next(s *scene) *Node   { return s.next }
func asked(s *scene) *Node  { return s.asked }

// lose makes the cluster lose its leader.
func lose(how Loss) begin {
	return func(ctx context.Context, s *scene) (func() error, error) { return s.Lose(ctx, s.leader, how) }
}

// done is the heal function of a fault that leaves nothing to undo.
func done() error { return nil }

// pause stops the leader's process for a second.
func pause(ctx context.Context, s *scene) (func() error, error) {
	heal, err := s.Lose(ctx, s.leader, LossStop)
	if err != nil {
		return nil, err
	}
	time.Sleep(time.Second)
	return done, heal()
}

// onAll applies inject to each element and returns a function that undoes all of it.
func onAll[T any](all []T, inject func(T) (heal func() error, err error)) (func() error, error) {
	var heals []func() error
	heal := func() error {
		var errs []error
		for _, undo := range heals {
			errs = append(errs, undo())
		}
		return errors.Join(errs...)
	}

	for _, one := range all {
		undo, err := inject(one)
		if err != nil {
			return nil, errors.Join(err, heal())
		}
		heals = append(heals, undo)
	}
	return heal, nil
}

// freeze makes the nodes' disks hang.
func freeze(roles ...role) begin {
	return func(_ context.Context, s *scene) (func() error, error) {
		return onAll(roles, func(pick role) (func() error, error) {
			disk := pick(s).Disk
			return disk.Thaw, disk.Freeze()
		})
	}
}

// endHung signals the leader's process to exit while its disk hangs. The kernel keeps the remains
// of the process, including its sockets, until the disk recovers.
func endHung(sig syscall.Signal) begin {
	return func(_ context.Context, s *scene) (func() error, error) {
		node := s.leader
		heal := func() error {
			if err := node.Disk.Thaw(); err != nil {
				return err
			}
			select {
			case <-node.Process.Done():
				return node.Start()
			case <-time.After(longWait):
				return errors.New("the process does not end although its disk is back")
			}
		}

		freezeErr := node.Disk.Freeze()
		signalErr := node.Process.Signal(sig)
		return heal, errors.Join(freezeErr, signalErr)
	}
}

// crawl makes each write to a node's disk take half a second.
func crawl(pick role) begin {
	return func(_ context.Context, s *scene) (func() error, error) {
		return pick(s).Disk.Crawl(500 * time.Millisecond), nil
	}
}

// ports picks ports of the bridges.
type ports func(s *scene) []string

func clientPorts(roles ...role) ports {
	return func(s *scene) (all []string) {
		for _, pick := range roles {
			all = append(all, pick(s).Name)
		}
		return all
	}
}

func peerPorts(pick role) ports {
	return func(s *scene) []string { return []string{pick(s).PeerPort} }
}

func allPorts(pick role) ports {
	return func(s *scene) []string { return []string{pick(s).Name, pick(s).PeerPort} }
}

// down takes the carrier from ports.
func down(which ports) begin {
	return func(_ context.Context, s *scene) (func() error, error) {
		return onAll(which(s), func(port string) (func() error, error) {
			heal := func() error { return s.net.LinkUp(port) }
			return heal, s.net.LinkDown(port)
		})
	}
}

// replug unplugs cables long enough for their nodes to go without responses for a while, and then
// plugs them back in.
func replug(which ports) begin {
	return func(ctx context.Context, s *scene) (func() error, error) {
		plug, err := down(which)(ctx, s)
		if err != nil {
			return nil, err
		}
		time.Sleep(2 * verdictLimit)
		return done, plug()
	}
}

// firewall drops traffic to the volume's port, like a firewall that was reconfigured without that
// port.
func firewall(roles ...role) begin { return firewallFor("", roles...) }

// firewallFor is like firewall, but only for packets that satisfy match, which is in nft syntax.
func firewallFor(match string, roles ...role) begin {
	return func(_ context.Context, s *scene) (func() error, error) {
		return onAll(roles, func(pick role) (func() error, error) {
			nft := func(command string) error { return run("ip", "netns", "exec", pick(s).netns, "nft", command) }
			heal := func() error { return nft("delete table inet firewall") }
			return heal, nft("add table inet firewall; " +
				"add chain inet firewall input { type filter hook input priority 0; }; " +
				fmt.Sprintf("add rule inet firewall input %s tcp dport %d drop", match, clusterNFSPort))
		})
	}
}

// afterPings first gives the nodes time to learn that they can all reach the client. There is no
// notification for that.
func afterPings(then begin) begin {
	return func(ctx context.Context, s *scene) (func() error, error) {
		time.Sleep(3 * time.Second)
		return then(ctx, s)
	}
}

// misroute makes the leader route the client's traffic to a nonexistent router.
func misroute(_ context.Context, s *scene) (func() error, error) {
	route := func(verb string) error {
		return ipAll([]inNetns{{s.leader.netns, "route " + verb + " " + writerAddr + " via 10.94.0.254"}})
	}
	heal := func() error { return route("del") }
	return heal, route("add")
}

// withoutNext kills a follower before injecting the given fault.
func withoutNext(then begin) begin {
	return func(ctx context.Context, s *scene) (func() error, error) {
		kill := func(ctx context.Context, s *scene) (func() error, error) { return s.Lose(ctx, s.next, LossKill) }
		return onAll([]begin{kill, then}, func(b begin) (func() error, error) { return b(ctx, s) })
	}
}

// rival assigns the volume's address to a machine outside the cluster and points the client at it,
// as if that machine had answered first.
func rival(_ context.Context, s *scene) (func() error, error) {
	netns, err := s.net.AddNode("rival", "10.94.0.66")
	if err != nil {
		return nil, err
	}

	var link *net.Interface
	err = inNamespace(netns, func() (err error) {
		link, err = net.InterfaceByName("eth0")
		return err
	})
	if err != nil {
		return nil, err
	}

	heal := func() error { return s.net.LinkDown("rival") }
	pointAtRival := fmt.Sprintf("neigh replace %s lladdr %s dev eth0 nud reachable", clusterAddr, link.HardwareAddr)
	return heal, ipAll([]inNetns{
		{netns, "addr add " + clusterAddr + "/24 dev eth0"},
		{s.net.prefix + "client", pointAtRival},
	})
}

// cut disconnects ports silently: they keep their carrier.
func cut(which ports) begin {
	return func(_ context.Context, s *scene) (func() error, error) {
		return onAll(which(s), func(port string) (func() error, error) {
			heal := func() error { return s.net.Reconnect(port) }
			return heal, s.net.Cut(port)
		})
	}
}

// drop makes the network lose the packets that which describes.
func drop(which func(s *scene) []Drop) begin {
	return func(_ context.Context, s *scene) (func() error, error) { return s.net.Lose(which(s)...) }
}

// both drops packets in both directions between port and with ("" means all other ports), and does
// the same for each further port.
func both(port, with string, how Drop, further ...string) (all []Drop) {
	for _, p := range append([]string{port}, further...) {
		there, back := how, how
		there.From = p
		there.To = with
		back.From = with
		back.To = p
		all = append(all, there, back)
	}
	return all
}

// takePort makes another program listen on the next leader's port, as a forgotten knfsd does from
// boot, and then injects the given fault.
func takePort(then begin) begin {
	return func(ctx context.Context, s *scene) (func() error, error) {
		if err := s.next.Process.Kill(); err != nil {
			return nil, err
		}
		var listener net.Listener
		err := inNamespace(s.next.netns, func() (err error) {
			listener, err = net.Listen("tcp4", "0.0.0.0:2049")
			return err
		})
		if err != nil {
			return nil, err
		}

		if err := s.next.Start(); err != nil {
			return nil, errors.Join(err, listener.Close())
		}
		if _, err := s.AwaitHealthy(ctx); err != nil {
			return nil, errors.Join(err, listener.Close())
		}

		heal, err := then(ctx, s)
		if err != nil {
			return nil, errors.Join(err, listener.Close())
		}
		return func() error { return errors.Join(listener.Close(), heal()) }, nil
	}
}

// moveToNext moves the volume, which may be refused.
func moveToNext(ctx context.Context, s *scene) (func() error, error) {
	_, _ = s.asked.Holdfast(ctx, "move", clusterVolume, "--to", s.next.Name)
	return done, nil
}

// flush removes all addresses from the client-facing interface. Healing restores the machine's own
// address.
func flush(_ context.Context, s *scene) (func() error, error) {
	heal := func() error { return ipAll([]inNetns{{s.leader.netns, "addr add " + s.leader.Addr + "/24 dev eth0"}}) }
	return heal, ipAll([]inNetns{{s.leader.netns, "addr flush dev eth0"}})
}

// restartNetwork simulates ifdown followed by ifup.
func restartNetwork(_ context.Context, s *scene) (func() error, error) {
	netns := s.leader.netns
	ifdown := []inNetns{{netns, "addr flush dev eth0"}, {netns, "link set eth0 down"}}
	ifup := []inNetns{{netns, "link set eth0 up"}, {netns, "addr add " + s.leader.Addr + "/24 dev eth0"}}

	if err := ipAll(ifdown); err != nil {
		return nil, err
	}
	time.Sleep(300 * time.Millisecond)
	return done, ipAll(ifup)
}
