package publish

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/aws/aws-sdk-go-v2/service/route53/types"

	"holdfast/cloud/aws/internal/amazon"
)

var (
	zoneID   = regexp.MustCompile(`^[A-Z0-9]+$`)
	hostName = regexp.MustCompile(`^[a-z0-9_-]+(\.[a-z0-9_-]+)+$`)
)

var recordAgent = &Agent{
	Name:    "aws-route53",
	Summary: "Points a Route 53 record at this instance",
	parameters: []parameter{
		{name: "zone", required: true, text: "The ID of the hosted zone."},
		{name: "name", required: true, text: "The record's full name."},
		{name: "ttl", text: "The record's time to live, in seconds. The default is 60."},
		{name: "ip", text: "The record's value. The default is the primary private address of the interface."},
		interfaceParameter,
	},
	parse: parseRecord,
}

// parseRecord returns the record that the parameters of aws-route53 describe.
func parseRecord(with map[string]string) (Target, error) {
	ttl, err := strconv.ParseInt(cmp.Or(with["ttl"], "60"), 10, 32)
	if err != nil || ttl < 0 {
		return nil, fmt.Errorf("the time to live %q is not a number of seconds", with["ttl"])
	}
	zone := strings.TrimPrefix(with["zone"], "/hostedzone/")
	if !zoneID.MatchString(zone) {
		return nil, fmt.Errorf("%q is not the ID of a hosted zone, such as Z0123456789ABC", zone)
	}
	name := strings.ToLower(strings.TrimSuffix(with["name"], "."))
	if !hostName.MatchString(name) {
		return nil, fmt.Errorf("%q is not a full host name, such as nfs.example.com", with["name"])
	}

	target := &record{zone: zone, name: name, nic: with["interface"], ttl: ttl}
	if with["ip"] != "" {
		target.ip, err = parseIP(with["ip"])
	}
	return target, err
}

// record is an address record in a hosted zone.
type record struct {
	zone, name, nic string
	ttl             int64
	ip              netip.Addr // zero for the instance's own address
}

func (r *record) kind() types.RRType {
	if r.ip.Is6() {
		return types.RRTypeAaaa
	}
	return types.RRTypeA
}

// value returns the address at which the record should point.
func (r *record) value(ctx context.Context, client *amazon.Client) (netip.Addr, error) {
	if r.ip.IsValid() {
		return r.ip, nil
	}
	nic, err := LocalNIC(ctx, client, r.nic)
	return nic.IP, err
}

// Check implements Target. It returns "" if the record has the right value and time to live.
func (r *record) Check(ctx context.Context, client *amazon.Client) (string, error) {
	want, err := r.value(ctx, client)
	if err != nil {
		return "", err
	}

	out, err := client.Route53.ListResourceRecordSets(ctx, &route53.ListResourceRecordSetsInput{
		HostedZoneId: &r.zone, StartRecordName: &r.name, StartRecordType: r.kind(), MaxItems: new(int32(1)),
	})
	if amazon.Code(err) == "NoSuchHostedZone" {
		return "", amazon.Refuse("there is no hosted zone %s", r.zone)
	}
	if err != nil {
		return "", err
	}

	// The list starts at the next record if this one does not exist.
	for _, set := range out.ResourceRecordSets {
		sameRecord := strings.TrimSuffix(aws.ToString(set.Name), ".") == r.name && set.Type == r.kind()
		rightForm := aws.ToInt64(set.TTL) == r.ttl && len(set.ResourceRecords) == 1
		if !sameRecord || !rightForm {
			continue
		}
		if has, err := netip.ParseAddr(aws.ToString(set.ResourceRecords[0].Value)); err == nil && has == want {
			return "", nil
		}
	}
	return fmt.Sprintf("%s does not point at %s", r.name, want), nil
}

// Publish implements Target. It leaves a correct record alone.
func (r *record) Publish(ctx context.Context, client *amazon.Client) error {
	if difference, err := r.Check(ctx, client); err != nil || difference == "" {
		return err
	}
	ip, err := r.value(ctx, client)
	if err != nil {
		return err
	}

	_, err = client.Route53.ChangeResourceRecordSets(ctx, &route53.ChangeResourceRecordSetsInput{
		HostedZoneId: &r.zone,
		ChangeBatch: &types.ChangeBatch{Changes: []types.Change{{
			Action: types.ChangeActionUpsert,
			ResourceRecordSet: &types.ResourceRecordSet{
				Name:            &r.name,
				Type:            r.kind(),
				TTL:             &r.ttl,
				ResourceRecords: []types.ResourceRecord{{Value: new(ip.String())}},
			},
		}}},
	})
	// Route 53 rejects the record itself, as for a name outside the zone, so a retry would not
	// help.
	if amazon.Code(err) == "InvalidChangeBatch" {
		return amazon.Refuse("%s", amazon.Text(err))
	}
	return err
}

// Permissions implements Target. They allow changes to this one record only.
func (r *record) Permissions(amazon.Scope) []amazon.Permission {
	zone := "arn:*:route53:::hostedzone/" + r.zone
	upsertOnly := amazon.Condition{"ForAllValues:StringEquals": {
		"route53:ChangeResourceRecordSetsNormalizedRecordNames": {r.name},
		"route53:ChangeResourceRecordSetsRecordTypes":           {string(r.kind())},
		"route53:ChangeResourceRecordSetsActions":               {string(types.ChangeActionUpsert)},
	}}
	tryList := func(ctx context.Context, client *amazon.Client) error {
		_, err := r.Check(ctx, client)
		return err
	}

	return []amazon.Permission{
		{Action: "route53:ListResourceRecordSets", Grants: []amazon.Grant{{Resource: zone}}, Try: tryList},
		{Action: "route53:ChangeResourceRecordSets", Grants: []amazon.Grant{{Resource: zone, Condition: upsertOnly}}},
	}
}
