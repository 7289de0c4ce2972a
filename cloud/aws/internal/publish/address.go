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
	Name: "aws-address", Summary: "Assigns a secondary private address to this instance, within one subnet",
	parameters: []parameter{{name: "ip", required: true, text: "The IPv4 address. It must be in the instance's subnet."}, interfaceParameter},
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
func (a *address) survey(ctx context.Context, c *amazon.Client) (NIC, bool, error) {
	n, described, err := describeNIC(ctx, c, a.nic)
	switch {
	case err != nil:
		return n, false, err
	case !n.Subnet.Contains(a.ip):
		return n, false, amazon.Refuse("%s is not in this instance's subnet %s; only a route (aws-route) or a name (aws-route53) can leave its subnet", a.ip, n.Subnet)
	case a.ip == n.IP:
		return n, false, amazon.Refuse("%s is this instance's primary address, which cannot move; use an unused address", a.ip)
	}
	return n, slices.ContainsFunc(described.PrivateIpAddresses, func(p types.NetworkInterfacePrivateIpAddress) bool {
		return aws.ToString(p.PrivateIpAddress) == a.ip.String()
	}), nil
}

func (a *address) Check(ctx context.Context, c *amazon.Client) (string, error) {
	n, has, err := a.survey(ctx, c)
	if err != nil || has {
		return "", err
	}
	return fmt.Sprintf("%s is not assigned to %s", a.ip, n.ID), nil
}

func (a *address) Publish(ctx context.Context, c *amazon.Client) error {
	n, has, err := a.survey(ctx, c)
	if err != nil || has {
		return err
	}
	_, err = c.EC2.AssignPrivateIpAddresses(ctx, &ec2.AssignPrivateIpAddressesInput{
		NetworkInterfaceId: &n.ID, PrivateIpAddresses: []string{a.ip.String()}, AllowReassignment: new(true),
	})
	return err
}

func (a *address) Permissions(scope amazon.Scope) []amazon.Permission {
	return []amazon.Permission{
		{Action: "ec2:DescribeNetworkInterfaces", Try: func(ctx context.Context, c *amazon.Client) error {
			_, _, err := a.survey(ctx, c)
			return err
		}},
		{Action: "ec2:AssignPrivateIpAddresses", Grants: []amazon.Grant{scope.InVPC("network-interface")}},
	}
}
