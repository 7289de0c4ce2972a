package forming

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
)

// Machine is an entry in the list of machines.
type Machine struct {
	Name string       `json:"name"`
	Peer string       `json:"peer"`
	Zone string       `json:"zone,omitempty"`
	Role cluster.Role `json:"role"`
}

// Plan is the cluster that the machines should form.
type Plan struct {
	Cluster string
	// Machines has the data nodes by name, and then the witness. The first is the founder.
	Machines []Machine
}

// ParsePlan parses a list of machines, each as NAME=HOST[:PORT][,zone=ZONE][,witness]. Their order
// does not matter.
func ParsePlan(name string, machines []string) (*Plan, error) {
	if err := cluster.CheckName("cluster", name); err != nil {
		return nil, err
	}

	plan := &Plan{Cluster: name}
	for _, text := range machines {
		machine, err := parseMachine(text)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		for _, other := range plan.Machines {
			if other.Name == machine.Name || other.Peer == machine.Peer {
				return nil, fmt.Errorf("%s=%s and %s=%s: each machine needs its own name and address",
					other.Name, other.Peer, machine.Name, machine.Peer)
			}
		}
		plan.Machines = append(plan.Machines, machine)
	}

	// Data nodes sort before the witness, so the founder is a data node.
	slices.SortFunc(plan.Machines, func(a, b Machine) int {
		return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
	})

	dataNodes := plan.dataNodeCount()
	witnesses := len(plan.Machines) - dataNodes
	switch {
	case len(plan.Machines) == 0 || len(plan.Machines) > cluster.MaxNodes:
		return nil, fmt.Errorf("list 1 to %d machines", cluster.MaxNodes)
	case witnesses > 1:
		return nil, errors.New("a cluster can have only one witness")
	case witnesses > 0 && dataNodes < 2:
		return nil, errors.New("a witness needs at least two data nodes")
	}
	return plan, nil
}

// parseMachine parses NAME=HOST[:PORT][,zone=ZONE][,witness].
func parseMachine(text string) (Machine, error) {
	name, rest, ok := strings.Cut(text, "=")
	if !ok {
		return Machine{}, errors.New(
			"specify a machine as NAME=HOST[:PORT][,zone=ZONE][,witness], such as a=10.0.0.11,zone=rack1")
	}

	fields := strings.Split(rest, ",")
	machine := Machine{Name: name, Peer: config.WithPort(fields[0]), Role: cluster.RoleData}
	if err := cluster.CheckName("node", machine.Name); err != nil {
		return Machine{}, err
	}
	if err := cluster.CheckPeer(machine.Peer); err != nil {
		return Machine{}, err
	}

	for _, option := range fields[1:] {
		zone, isZone := strings.CutPrefix(option, "zone=")
		switch {
		case isZone:
			if err := cluster.CheckName("zone", zone); err != nil {
				return Machine{}, err
			}
			machine.Zone = zone
		case option == "witness":
			machine.Role = cluster.RoleWitness
		default:
			return Machine{}, fmt.Errorf("unknown option %q: use zone=ZONE or witness", option)
		}
	}
	return machine, nil
}

func (p *Plan) dataNodeCount() (count int) {
	for _, m := range p.Machines {
		if m.Role == cluster.RoleData {
			count++
		}
	}
	return count
}

// digest identifies the list of machines.
func (p *Plan) digest() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", p.Machines))
	return hex.EncodeToString(sum[:])
}

// Named returns the machine with the given name.
func (p *Plan) Named(name string) (Machine, error) {
	i := slices.IndexFunc(p.Machines, func(m Machine) bool { return m.Name == name })
	if i < 0 {
		return Machine{}, fmt.Errorf("the list of machines has no %q", name)
	}
	return p.Machines[i], nil
}

// Local returns the entry for this machine. Addresses come before the host name, because a cloned
// machine may still have the host name of its original.
func (p *Plan) Local(ctx context.Context) (Machine, error) {
	// Only IP addresses count, because a host name may resolve differently on this machine.
	var own []Machine
	for _, m := range p.Machines {
		if _, err := netip.ParseAddrPort(m.Peer); err == nil && join.CheckLocal(ctx, m.Peer) == nil {
			own = append(own, m)
		}
	}
	if len(own) == 1 {
		return own[0], nil
	}

	host, _ := os.Hostname() // without a host name, nothing matches
	short, _, _ := strings.Cut(host, ".")
	if m, err := p.Named(short); err == nil {
		return m, nil
	}
	return Machine{}, fmt.Errorf("neither this machine's addresses nor its host name (%s) identify it in the list of "+
		"machines: add it to the list, or specify its entry with --name", short)
}

// ListenAddress returns the address at which a machine listens for its peers. If its peer address
// has a host name, it listens on all addresses: only the other machines know how that name
// resolves.
func (m Machine) ListenAddress() string {
	if _, err := netip.ParseAddrPort(m.Peer); err == nil {
		return m.Peer
	}
	_, port, _ := net.SplitHostPort(m.Peer) // validated by ParsePlan
	return ":" + port
}
