// Package publish directs clients to the local instance: by routes, by a secondary private address
// or by a DNS record. Each way is also an OCF resource agent.
//
// Nothing is ever withdrawn. AWS has no conditional delete for routes, so a deposed instance that
// removed its route could remove its successor's. The successor overwrites it instead.
package publish

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

// Target is something that leads clients to one instance at a time.
type Target interface {
	// Check returns "" if the target leads to the local instance, and the difference otherwise.
	Check(ctx context.Context, client *amazon.Client) (difference string, err error)
	// Publish makes the target lead to the local instance.
	Publish(ctx context.Context, client *amazon.Client) error
	// Permissions lists the calls that Check and Publish make.
	Permissions(scope amazon.Scope) []amazon.Permission
}

// Agent is an OCF resource agent. It publishes one kind of Target, which its parameters describe.
type Agent struct {
	Name, Summary string
	parameters    []parameter
	parse         func(with map[string]string) (Target, error)
}

type parameter struct {
	name, text string
	required   bool
}

// Provider is the agents' OCF provider.
const Provider = "holdfast"

var interfaceParameter = parameter{
	name: "interface",
	text: "The local network interface that receives the traffic. The default is the instance's primary interface.",
}

// Agents lists all agents.
var Agents = []*Agent{routeAgent, addressAgent, recordAgent}

// FindAgent returns the agent with the given name, or nil.
func FindAgent(name string) *Agent {
	for _, agent := range Agents {
		if agent.Name == name {
			return agent
		}
	}
	return nil
}

// Parse returns the target that parameters of the form name=value describe.
func (a *Agent) Parse(with []string) (Target, error) {
	values := map[string]string{}
	for _, setting := range with {
		name, value, _ := strings.Cut(setting, "=")
		values[name] = value
	}

	var names []string
	for _, param := range a.parameters {
		names = append(names, param.name)
		if param.required && values[param.name] == "" {
			return nil, fmt.Errorf("%s needs the parameter %s", a.Name, param.name)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("%s has no parameter %s; its parameters are %s",
				a.Name, name, strings.Join(names, ", "))
		}
	}
	return a.parse(values)
}

func parseIP(text string) (netip.Addr, error) {
	ip, err := netip.ParseAddr(text)
	plainUnicast := ip.IsGlobalUnicast() && !ip.Is4In6() && ip.Zone() == ""
	if err != nil || !plainUnicast {
		return netip.Addr{}, fmt.Errorf("%q is not a unicast IP address without a prefix length, such as 172.16.0.1",
			text)
	}
	return ip, nil
}

// NIC is a network interface of the local instance.
type NIC struct {
	ID, VPC, MAC string
	IP           netip.Addr // the primary address
	Subnet       netip.Prefix
}

// LocalNIC returns the interface with the given local name, or the primary one if name is empty.
func LocalNIC(ctx context.Context, client *amazon.Client, name string) (nic NIC, err error) {
	if name == "" {
		if nic.MAC, err = client.Metadata(ctx, "mac"); err != nil {
			return nic, err
		}
	} else {
		link, err := net.InterfaceByName(name)
		if err != nil {
			return nic, amazon.Refuse("this instance has no interface %s", name)
		}
		nic.MAC = link.HardwareAddr.String()
	}

	var ips, subnet string
	fields := map[string]*string{
		"interface-id":           &nic.ID,
		"vpc-id":                 &nic.VPC,
		"local-ipv4s":            &ips,
		"subnet-ipv4-cidr-block": &subnet,
	}
	for item, field := range fields {
		*field, err = client.Metadata(ctx, "network/interfaces/macs/"+nic.MAC+"/"+item)
		if err != nil {
			return nic, err
		}
	}

	primary, _, _ := strings.Cut(ips, "\n")
	ipErr := nic.IP.UnmarshalText([]byte(primary))
	subnetErr := nic.Subnet.UnmarshalText([]byte(subnet))
	if err := errors.Join(ipErr, subnetErr); err != nil {
		return nic, fmt.Errorf("read the addresses of interface %s: %w", nic.ID, err)
	}
	return nic, nil
}

// describeNIC returns the result of LocalNIC for name, and the EC2 API's description of the same
// interface. LocalNIC reads the instance metadata, which shows changes later than the API does.
func describeNIC(ctx context.Context, client *amazon.Client, name string) (NIC, *types.NetworkInterface, error) {
	nic, err := LocalNIC(ctx, client, name)
	if err != nil {
		return nic, nil, err
	}

	out, err := client.EC2.DescribeNetworkInterfaces(ctx, &ec2.DescribeNetworkInterfacesInput{
		NetworkInterfaceIds: []string{nic.ID},
	})
	if err != nil {
		return nic, nil, err
	}
	if len(out.NetworkInterfaces) != 1 {
		return nic, nil, fmt.Errorf("AWS does not list interface %s", nic.ID)
	}
	return nic, &out.NetworkInterfaces[0], nil
}

func describeNICPermission(name string) amazon.Permission {
	try := func(ctx context.Context, client *amazon.Client) error {
		_, _, err := describeNIC(ctx, client, name)
		return err
	}
	return amazon.Permission{Action: "ec2:DescribeNetworkInterfaces", Try: try}
}
