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
	Name:    "aws-route",
	Summary: "Routes an address outside the VPC's range to this instance, in any zone",
	parameters: []parameter{
		{name: "ip", required: true, text: "The address. It must be outside the VPC's address ranges."},
		{
			name: "tables",
			text: "The IDs of the route tables, separated by commas. The default is every table of the VPC, " +
				"except those of gateways.",
		},
		{name: "vpc", text: "The ID of the instance's VPC. It is verified, and restricts the printed IAM policy."},
		interfaceParameter,
	},
	parse: parseRoute,
}

// parseRoute returns the route that the parameters of aws-route describe.
func parseRoute(with map[string]string) (Target, error) {
	tables := strings.FieldsFunc(with["tables"], func(c rune) bool { return c == ',' })
	for _, id := range tables {
		if !amazon.IsID("rtb", id) {
			return nil, fmt.Errorf("%q is not the ID of a route table", id)
		}
	}

	vpc := with["vpc"]
	if vpc != "" && !amazon.IsID("vpc", vpc) {
		return nil, fmt.Errorf("%q is not the ID of a VPC", vpc)
	}

	ip, err := parseIP(with["ip"])
	return &route{hostPrefix: netip.PrefixFrom(ip, ip.BitLen()), tables: tables, vpc: vpc, nic: with["interface"]}, err
}

// route is a host route in the route tables of a VPC.
type route struct {
	hostPrefix netip.Prefix
	tables     []string // empty for all
	vpc, nic   string
}

// routing is the state of a route.
type routing struct {
	nic NIC
	// sourceDestCheck means that the interface drops traffic for addresses other than its own.
	sourceDestCheck bool
	tables          []string
	wrongTables     []string // the tables in which the route is missing or leads elsewhere
}

// listTables returns the route tables that should have the route.
func (r *route) listTables(ctx context.Context, client *amazon.Client, nic NIC) (all []types.RouteTable, err error) {
	if r.vpc != "" && r.vpc != nic.VPC {
		return nil, amazon.Refuse("this instance is in %s, not in %s", nic.VPC, r.vpc)
	}

	pages := ec2.NewDescribeRouteTablesPaginator(client.EC2, &ec2.DescribeRouteTablesInput{
		Filters: []types.Filter{amazon.Filter("vpc-id", nic.VPC)},
	})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for _, table := range page.RouteTables {
			if r.belongsIn(table) {
				all = append(all, table)
			}
		}
	}

	// It is enough that one of the named tables exists. A table that was deleted has no clients,
	// and must not keep those of the others waiting.
	if len(all) > 0 {
		return all, nil
	}
	if len(r.tables) > 0 {
		return nil, noTable(nic, r.tables...)
	}
	return nil, fmt.Errorf("AWS lists no route table for %s", nic.VPC)
}

// belongsIn reports whether a table should have the route.
func (r *route) belongsIn(table types.RouteTable) bool {
	if len(r.tables) > 0 {
		return slices.Contains(r.tables, aws.ToString(table.RouteTableId))
	}

	// A gateway's table accepts only destinations within the VPC.
	for _, association := range table.Associations {
		if association.GatewayId != nil {
			return false
		}
	}
	return true
}

func noTable(nic NIC, ids ...string) error {
	return amazon.Refuse("%s has no route table %s", nic.VPC, strings.Join(ids, " or "))
}

// survey reads the state of the route from AWS.
func (r *route) survey(ctx context.Context, client *amazon.Client) (*routing, error) {
	nic, described, err := describeNIC(ctx, client, r.nic)
	if err != nil {
		return nil, err
	}
	tables, err := r.listTables(ctx, client, nic)
	if err != nil {
		return nil, err
	}

	state := &routing{nic: nic, sourceDestCheck: aws.ToBool(described.SourceDestCheck)}
	for _, table := range tables {
		right, err := r.leadsTo(nic, table)
		if err != nil {
			return nil, err
		}

		id := aws.ToString(table.RouteTableId)
		state.tables = append(state.tables, id)
		if !right {
			state.wrongTables = append(state.wrongTables, id)
		}
	}
	return state, nil
}

// leadsTo reports whether a table has a working route to the interface. It refuses an address that
// the table shows to be within the VPC.
func (r *route) leadsTo(nic NIC, table types.RouteTable) (bool, error) {
	found := false
	for _, entry := range table.Routes {
		destination := cmp.Or(entry.DestinationCidrBlock, entry.DestinationIpv6CidrBlock)
		prefix, err := netip.ParsePrefix(aws.ToString(destination))
		if err != nil {
			continue // The destination is a prefix list.
		}

		if aws.ToString(entry.GatewayId) == "local" && prefix.Contains(r.hostPrefix.Addr()) {
			return false, amazon.Refuse("%s is within the VPC's range %s, where AWS allows no host route; "+
				"use an address outside it, or a secondary address (aws-address)", r.hostPrefix.Addr(), prefix)
		}
		reachesNIC := aws.ToString(entry.NetworkInterfaceId) == nic.ID && entry.State != types.RouteStateBlackhole
		if prefix == r.hostPrefix && reachesNIC {
			found = true
		}
	}
	return found, nil
}

// Check implements Target. It returns "" if all tables lead to the local interface, and that
// interface accepts routed traffic.
func (r *route) Check(ctx context.Context, client *amazon.Client) (string, error) {
	state, err := r.survey(ctx, client)
	switch {
	case err != nil:
		return "", err
	case len(state.wrongTables) > 0:
		return fmt.Sprintf("%s does not lead to this instance in %s",
			r.hostPrefix, strings.Join(state.wrongTables, ", ")), nil
	case state.sourceDestCheck:
		return "the source/destination check of " + state.nic.ID + " is on", nil
	}
	return "", nil
}

// Publish implements Target. It turns the local interface's source/destination check off, and
// directs the route to that interface in all its tables at once.
func (r *route) Publish(ctx context.Context, client *amazon.Client) error {
	state, err := r.survey(ctx, client)
	if err != nil {
		return err
	}
	if state.sourceDestCheck {
		if err := disableSourceDestCheck(ctx, client, state.nic.ID, false /* dryRun */); err != nil {
			return err
		}
	}

	// Tables that seem right are changed too, because the survey may be out of date. One table that
	// fails must not keep the clients of the others waiting.
	errs := make([]error, len(state.tables))
	var changes sync.WaitGroup
	for i, table := range state.tables {
		changes.Go(func() {
			errs[i] = r.upsert(ctx, client, table, state.nic.ID)
		})
	}
	changes.Wait()

	for i, err := range errs {
		if err != nil {
			return fmt.Errorf("%s: %w", state.tables[i], err)
		}
	}
	return nil
}

// upsert makes the route in one table lead to an interface, whether or not the route exists.
func (r *route) upsert(ctx context.Context, client *amazon.Client, table, nic string) error {
	err := r.replace(ctx, client, table, nic, false /* dryRun */)
	// AWS reports a missing route with either of these codes.
	if code := amazon.Code(err); code == "InvalidRoute.NotFound" || code == "InvalidParameterValue" {
		err = r.create(ctx, client, table, nic, false /* dryRun */)
	}

	// The route may have been created between the two calls.
	if amazon.Code(err) == "RouteAlreadyExists" {
		err = r.replace(ctx, client, table, nic, false /* dryRun */)
	}
	return err
}

// disableSourceDestCheck turns an interface's source/destination check off, so that it accepts
// routed traffic.
func disableSourceDestCheck(ctx context.Context, client *amazon.Client, nic string, dryRun bool) error {
	_, err := client.EC2.ModifyNetworkInterfaceAttribute(ctx, &ec2.ModifyNetworkInterfaceAttributeInput{
		NetworkInterfaceId: &nic, SourceDestCheck: &types.AttributeBooleanValue{Value: new(false)}, DryRun: &dryRun,
	})
	return err
}

// destination returns the route's prefix for the API, which has a field for each address family.
func (r *route) destination() (v4, v6 *string) {
	if r.hostPrefix.Addr().Is4() {
		return new(r.hostPrefix.String()), nil
	}
	return nil, new(r.hostPrefix.String())
}

func (r *route) replace(ctx context.Context, client *amazon.Client, table, nic string, dryRun bool) error {
	v4, v6 := r.destination()
	_, err := client.EC2.ReplaceRoute(ctx, &ec2.ReplaceRouteInput{
		RouteTableId:             &table,
		DestinationCidrBlock:     v4,
		DestinationIpv6CidrBlock: v6,
		NetworkInterfaceId:       &nic,
		DryRun:                   &dryRun,
	})
	return err
}

func (r *route) create(ctx context.Context, client *amazon.Client, table, nic string, dryRun bool) error {
	v4, v6 := r.destination()
	_, err := client.EC2.CreateRoute(ctx, &ec2.CreateRouteInput{
		RouteTableId:             &table,
		DestinationCidrBlock:     v4,
		DestinationIpv6CidrBlock: v6,
		NetworkInterfaceId:       &nic,
		DryRun:                   &dryRun,
	})
	return err
}

// Permissions implements Target.
func (r *route) Permissions(scope amazon.Scope) []amazon.Permission {
	scope.VPC = cmp.Or(r.vpc, scope.VPC)
	var tables []amazon.Grant
	for _, id := range r.tables {
		tables = append(tables, amazon.Grant{Resource: amazon.EC2ARN("route-table", id)})
	}
	if len(tables) == 0 {
		tables = []amazon.Grant{scope.InVPC("route-table")}
	}
	nics := []amazon.Grant{scope.InVPC("network-interface")}

	return []amazon.Permission{
		describeNICPermission(r.nic),
		{Action: "ec2:DescribeRouteTables", Try: r.tryDescribeTables},
		{Action: "ec2:ReplaceRoute", Grants: tables, Try: r.tryInEachTable(r.replace)},
		{Action: "ec2:CreateRoute", Grants: tables, Try: r.tryInEachTable(r.create)},
		{Action: "ec2:ModifyNetworkInterfaceAttribute", Grants: nics, Try: r.tryDisableSourceDestCheck},
	}
}

// tableChange changes the route in one table.
type tableChange func(ctx context.Context, client *amazon.Client, table, nic string, dryRun bool) error

// tryInEachTable returns a Permission.Try that makes a dry run of a change in every table.
func (r *route) tryInEachTable(change tableChange) func(context.Context, *amazon.Client) error {
	return func(ctx context.Context, client *amazon.Client) error {
		state, err := r.survey(ctx, client)
		if err != nil {
			return fmt.Errorf("%w: %s", amazon.ErrNothingToTry, amazon.Text(err))
		}

		for _, table := range state.tables {
			err := change(ctx, client, table, state.nic.ID, true /* dryRun */)
			// AWS answers a permitted dry run with this error code.
			if amazon.Code(err) != "DryRunOperation" {
				return fmt.Errorf("%s: %w", table, err)
			}
		}
		return nil
	}
}

// tryDescribeTables lists the tables. Unlike Publish, it requires every named table to exist.
func (r *route) tryDescribeTables(ctx context.Context, client *amazon.Client) error {
	state, err := r.survey(ctx, client)
	if err != nil {
		return err
	}

	for _, id := range r.tables {
		if !slices.Contains(state.tables, id) {
			return noTable(state.nic, id)
		}
	}
	return nil
}

func (r *route) tryDisableSourceDestCheck(ctx context.Context, client *amazon.Client) error {
	nic, err := LocalNIC(ctx, client, r.nic)
	if err != nil {
		return err
	}
	return disableSourceDestCheck(ctx, client, nic.ID, true /* dryRun */)
}
