package lab

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
)

// sharePeriod is the period of ShareCPU's limits, in microseconds. With the kernel's default, a
// server would pause for longer than a heartbeat interval, which a slow CPU does not do.
const sharePeriod = 10_000

// LimitLinks gives the link of each node and guest that exists by now, and that of the harness, a
// rate in each direction, as on a full-duplex switch. The rate is in Mbit/s, and includes the
// headers of Ethernet, IP and TCP. It can be called once, and what a guest sends then bypasses the
// delay lines.
func (n *Network) LimitLinks(megabits int) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	// The bucket holds a few frames of 64 KiB, because frames are not segmented in the lab.
	shape := func(netns, device string) inNetns {
		const format = "qdisc add dev %s root tbf rate %dmbit burst 256kb latency 20ms"
		return inNetns{netns, fmt.Sprintf(format, device, megabits)}
	}

	commands := []inNetns{shape(n.hub, bridge)}
	for _, node := range n.nodes {
		commands = append(commands, shape(n.hub, node), shape(n.prefix+node, "eth0"))
	}

	// A guest's timers are too coarse to shape its traffic. Linux shapes only outgoing traffic, so
	// what arrives from the guest takes a detour through an intermediate device.
	for _, tap := range n.taps {
		detour := tap + "-out"
		if err := ip(n.hub, "link", "add", "name", detour, "up", "type", "ifb"); err != nil {
			return err
		}
		const redirect = " ingress protocol all u32 match u32 0 0 action mirred egress redirect dev "
		commands = append(commands,
			shape(n.hub, tap),
			shape(n.hub, detour),
			inNetns{n.hub, "qdisc add dev " + tap + " clsact"},
			inNetns{n.hub, "filter add dev " + tap + redirect + detour},
		)
	}

	for _, command := range commands {
		if err := run("tc", append([]string{"-n", command.netns}, strings.Fields(command.args)...)...); err != nil {
			return fmt.Errorf("limit the rate of the links: %w", err)
		}
	}
	return nil
}

// ShareCPU limits the programs of each node, or machine on the host, to the same percentage of one
// CPU, as if each had a slow CPU of its own. Call it again after starting more programs. It does
// not limit guests, nor the kernel's own threads.
func (l *Lab) ShareCPU(percent int) error {
	l.Net.mu.Lock()
	defer l.Net.mu.Unlock()

	if l.cpuShares == nil {
		l.cpuShares = map[string]*Cgroup{}
	}

	for _, node := range l.Net.nodes {
		if l.cpuShares[node] == nil {
			group, err := newCgroup(l.Net.prefix + node + "-share")
			if err != nil {
				return fmt.Errorf("create a cgroup for %s: %w", node, err)
			}
			l.cpuShares[node] = group
		}
		if err := l.cpuShares[node].share(l.Net.prefix+node, percent); err != nil {
			return fmt.Errorf("limit the CPU time of %s: %w", node, err)
		}
	}
	return nil
}

// share sets the group's limit, and moves the processes of a network namespace into the group.
func (g *Cgroup) share(netns string, percent int) error {
	if err := g.limitCPU(percent, sharePeriod); err != nil {
		return err
	}
	pids, err := pidsInNamespace(netns)
	if err != nil {
		return err
	}

	for _, pid := range pids {
		err := setControl(g.cpu, "cgroup.procs", pid)
		if err != nil && !errors.Is(err, syscall.ESRCH) { // it may have just exited
			return err
		}
	}
	return nil
}

// BytesSent returns the bytes that the process's node has sent on its link so far, with all
// headers.
func (p *Process) BytesSent() (uint64, error) {
	process, err := procfs.NewProc(p.Pid())
	if err != nil {
		return 0, err
	}
	devices, err := process.NetDev()
	if err != nil {
		return 0, fmt.Errorf("read the network statistics of %s: %w", p.Name, err)
	}
	return devices["eth0"].TxBytes, nil
}
