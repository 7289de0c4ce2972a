package publish

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

var addressAgent = &Agent{
	Name:    "aws-address",
	Summary: "Assigns a secondary private address to this instance, within one subnet",
	parameters: []parameter{
		{name: "ip", required: true, text: "The IPv4 address. It must be in the instance's subnet."},
		interfaceParameter,
	},
	parse: func(with map[string]string) (Target, error) {
		ip, err := parseIP(with["ip"])
		if err == nil && !ip.Is4() {
			err = fmt.Errorf("AWS cannot reassign the IPv6 address %s; use aws-route", ip)
		}
		return &address{ip: ip, nic: with["interface"]}, err
	},
}

// address is a secondary private address.
type address struct {
	ip  netip.Addr
	nic string
}

// survey returns the local interface, and whether it has the address.
func (a *address) survey(ctx context.Context, client *amazon.Client) (NIC, bool, error) {
	nic, described, err := describeNIC(ctx, client, a.nic)
	switch {
	case err != nil:
		return nic, false, err
	case !nic.Subnet.Contains(a.ip):
		return nic, false, amazon.Refuse("%s is not in this instance's subnet %s; "+
			"only a route (aws-route) or a name (aws-route53) can leave its subnet", a.ip, nic.Subnet)
	case a.ip == nic.IP:
		return nic, false, amazon.Refuse(
			"%s is this instance's primary address, which cannot move; use an unused address", a.ip)
	}

	assigned := slices.ContainsFunc(described.PrivateIpAddresses, func(p types.NetworkInterfacePrivateIpAddress) bool {
		return aws.ToString(p.PrivateIpAddress) == a.ip.String()
	})
	return nic, assigned, nil
}

// Check implements Target. It returns "" if the local interface has the address.
func (a *address) Check(ctx context.Context, client *amazon.Client) (string, error) {
	nic, assigned, err := a.survey(ctx, client)
	if err != nil || assigned {
		return "", err
	}
	return fmt.Sprintf("%s is not assigned to %s", a.ip, nic.ID), nil
}

// Publish implements Target. It takes the address from any other interface that has it.
func (a *address) Publish(ctx context.Context, client *amazon.Client) error {
	nic, assigned, err := a.survey(ctx, client)
	if err != nil || assigned {
		return err
	}

	_, err = client.EC2.AssignPrivateIpAddresses(ctx, &ec2.AssignPrivateIpAddressesInput{
		NetworkInterfaceId: &nic.ID, PrivateIpAddresses: []string{a.ip.String()}, AllowReassignment: new(true),
	})
	return err
}

// Permissions implements Target. AWS has no dry run for the assignment.
func (a *address) Permissions(scope amazon.Scope) []amazon.Permission {
	return []amazon.Permission{
		{Action: "ec2:DescribeNetworkInterfaces", Try: func(ctx context.Context, client *amazon.Client) error {
			_, _, err := a.survey(ctx, client)
			return err
		}},
		{Action: "ec2:AssignPrivateIpAddresses", Grants: []amazon.Grant{scope.InVPC("network-interface")}},
	}
}
