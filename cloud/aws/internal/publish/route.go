package publish

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

var routeAgent = &Agent{
	Name: "aws-route", Summary: "Routes an address outside the VPC's range to this instance, in any zone",
	parameters: []parameter{
		{name: "ip", required: true, text: "The address. It must be outside the VPC's address ranges."},
		{name: "tables", text: "The IDs of the route tables, separated by commas. The default is every table of the VPC, except those of gateways."},
		{name: "vpc", text: "The ID of the instance's VPC. It is verified, and restricts the printed IAM policy."},
		interfaceParameter,
	},
	parse: func(with map[string]string) (Target, error) {
		ip, err := parseIP(with["ip"])
		r := &route{to: netip.PrefixFrom(ip, ip.BitLen()), vpc: with["vpc"], nic: with["interface"]}
		r.tables = strings.FieldsFunc(with["tables"], func(c rune) bool { return c == ',' })
		for _, id := range r.tables {
			if !amazon.IsID("rtb", id) {
				return nil, fmt.Errorf("%q is not the ID of a route table", id)
			}
		}
		if r.vpc != "" && !amazon.IsID("vpc", r.vpc) {
			return nil, fmt.Errorf("%q is not the ID of a VPC", r.vpc)
		}
		return r, err
	},
}

// route is a host route in the route tables of a VPC.
type route struct {
	to       netip.Prefix
	tables   []string // empty for all
	vpc, nic string
}

// routing is the state of a route.
type routing struct {
	nic NIC
	// filtered means that the interface drops traffic for addresses other than its own.
	filtered bool
	tables   []string
	wrong    []string // the tables in which the route is missing or leads elsewhere
}

func (r *route) listTables(ctx context.Context, c *amazon.Client, n NIC) (all []types.RouteTable, err error) {
	if r.vpc != "" && r.vpc != n.VPC {
		return nil, amazon.Refuse("this instance is in %s, not in %s", n.VPC, r.vpc)
	}
	pages := ec2.NewDescribeRouteTablesPaginator(c.EC2, &ec2.DescribeRouteTablesInput{Filters: []types.Filter{amazon.Filter("vpc-id", n.VPC)}})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, page.RouteTables...)
	}
	all = slices.DeleteFunc(all, func(t types.RouteTable) bool {
		if len(r.tables) > 0 {
			return !slices.Contains(r.tables, aws.ToString(t.RouteTableId))
		}
		// A gateway's table accepts only destinations within the VPC.
		return slices.ContainsFunc(t.Associations, func(a types.RouteTableAssociation) bool { return a.GatewayId != nil })
	})
	// A table that was deleted has no clients, and must not keep those of the others waiting.
	if len(all) == 0 && len(r.tables) > 0 {
		return nil, noTable(n, r.tables...)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("AWS lists no route table for %s", n.VPC)
	}
	return all, nil
}

func noTable(n NIC, ids ...string) error {
	return amazon.Refuse("%s has no route table %s", n.VPC, strings.Join(ids, " or "))
}

func (r *route) survey(ctx context.Context, c *amazon.Client) (*routing, error) {
	n, described, err := describeNIC(ctx, c, r.nic)
	if err != nil {
		return nil, err
	}
	tables, err := r.listTables(ctx, c, n)
	if err != nil {
		return nil, err
	}
	s := &routing{nic: n, filtered: aws.ToBool(described.SourceDestCheck)}
	for _, t := range tables {
		right := false
		for _, e := range t.Routes {
			to, err := netip.ParsePrefix(aws.ToString(cmp.Or(e.DestinationCidrBlock, e.DestinationIpv6CidrBlock)))
			switch {
			case err != nil: // a prefix list
			case aws.ToString(e.GatewayId) == "local" && to.Contains(r.to.Addr()):
				return nil, amazon.Refuse("%s is within the VPC's range %s, where AWS allows no host route; use an address outside it, or a secondary address (aws-address)", r.to.Addr(), to)
			case to == r.to && aws.ToString(e.NetworkInterfaceId) == n.ID && e.State != types.RouteStateBlackhole:
				right = true
			}
		}
		s.tables = append(s.tables, aws.ToString(t.RouteTableId))
		if !right {
			s.wrong = append(s.wrong, aws.ToString(t.RouteTableId))
		}
	}
	return s, nil
}

func (r *route) Check(ctx context.Context, c *amazon.Client) (string, error) {
	switch s, err := r.survey(ctx, c); {
	case err != nil:
		return "", err
	case len(s.wrong) > 0:
		return fmt.Sprintf("%s does not lead to this instance in %s", r.to, strings.Join(s.wrong, ", ")), nil
	case s.filtered:
		return "the source/destination check of " + s.nic.ID + " is on", nil
	}
	return "", nil
}

func (r *route) Publish(ctx context.Context, c *amazon.Client) error {
	s, err := r.survey(ctx, c)
	if err != nil {
		return err
	}
	if s.filtered {
		if err := unfilter(ctx, c, s.nic.ID, false); err != nil {
			return err
		}
	}
	// Tables that seem right are changed too, because the survey may be out of date. One table that
	// fails must not keep the clients of the others waiting.
	errs := make([]error, len(s.tables))
	var all sync.WaitGroup
	for i, table := range s.tables {
		all.Go(func() {
			err := r.replace(ctx, c, table, s.nic.ID, false)
			if code := amazon.Code(err); code == "InvalidRoute.NotFound" || code == "InvalidParameterValue" {
				err = r.create(ctx, c, table, s.nic.ID, false)
			}
			if amazon.Code(err) == "RouteAlreadyExists" {
				err = r.replace(ctx, c, table, s.nic.ID, false)
			}
			errs[i] = err
		})
	}
	all.Wait()
	if at := slices.IndexFunc(errs, func(err error) bool { return err != nil }); at >= 0 {
		return fmt.Errorf("%s: %w", s.tables[at], errs[at])
	}
	return nil
}

func unfilter(ctx context.Context, c *amazon.Client, nic string, dryRun bool) error {
	_, err := c.EC2.ModifyNetworkInterfaceAttribute(ctx, &ec2.ModifyNetworkInterfaceAttributeInput{
		NetworkInterfaceId: &nic, SourceDestCheck: &types.AttributeBooleanValue{Value: new(false)}, DryRun: &dryRun,
	})
	return err
}

func (r *route) destination() (v4, v6 *string) {
	if r.to.Addr().Is4() {
		return new(r.to.String()), nil
	}
	return nil, new(r.to.String())
}

func (r *route) replace(ctx context.Context, c *amazon.Client, table, nic string, dryRun bool) error {
	v4, v6 := r.destination()
	_, err := c.EC2.ReplaceRoute(ctx, &ec2.ReplaceRouteInput{RouteTableId: &table, DestinationCidrBlock: v4, DestinationIpv6CidrBlock: v6, NetworkInterfaceId: &nic, DryRun: &dryRun})
	return err
}

func (r *route) create(ctx context.Context, c *amazon.Client, table, nic string, dryRun bool) error {
	v4, v6 := r.destination()
	_, err := c.EC2.CreateRoute(ctx, &ec2.CreateRouteInput{RouteTableId: &table, DestinationCidrBlock: v4, DestinationIpv6CidrBlock: v6, NetworkInterfaceId: &nic, DryRun: &dryRun})
	return err
}

func (r *route) Permissions(scope amazon.Scope) []amazon.Permission {
	scope.VPC = cmp.Or(r.vpc, scope.VPC)
	var tables []amazon.Grant
	for _, id := range r.tables {
		tables = append(tables, amazon.Grant{Resource: amazon.EC2("route-table", id)})
	}
	if len(tables) == 0 {
		tables = []amazon.Grant{scope.InVPC("route-table")}
	}
	inEachTable := func(call func(ctx context.Context, c *amazon.Client, table, nic string, dryRun bool) error) func(context.Context, *amazon.Client) error {
		return func(ctx context.Context, c *amazon.Client) error {
			s, err := r.survey(ctx, c)
			if err != nil {
				return fmt.Errorf("%w: %s", amazon.ErrNothingToTry, amazon.Text(err))
			}
			for _, table := range s.tables {
				if err := call(ctx, c, table, s.nic.ID, true); amazon.Code(err) != "DryRunOperation" {
					return fmt.Errorf("%s: %w", table, err)
				}
			}
			return nil
		}
	}
	return []amazon.Permission{
		describeNICPermission(r.nic),
		{Action: "ec2:DescribeRouteTables", Try: func(ctx context.Context, c *amazon.Client) error {
			s, err := r.survey(ctx, c)
			for _, id := range r.tables {
				if err == nil && !slices.Contains(s.tables, id) {
					err = noTable(s.nic, id)
				}
			}
			return err
		}},
		{Action: "ec2:ReplaceRoute", Grants: tables, Try: inEachTable(r.replace)},
		{Action: "ec2:CreateRoute", Grants: tables, Try: inEachTable(r.create)},
		{Action: "ec2:ModifyNetworkInterfaceAttribute", Grants: []amazon.Grant{scope.InVPC("network-interface")}, Try: func(ctx context.Context, c *amazon.Client) error {
			n, err := LocalNIC(ctx, c, r.nic)
			if err != nil {
				return err
			}
			return unfilter(ctx, c, n.ID, true)
		}},
	}
}
